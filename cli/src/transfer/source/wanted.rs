//! The user's options for parsing an import file, and the errors with which a file can be rejected.

use std::io;
use std::path::Path;

use super::doubt::{Doubt, Way};
use crate::args::{Form, ImportArgs, ReadingArgs};
use crate::exit::Failure;
use crate::transfer::form_of;

/// The settings from the command line that control how an import file is parsed.
#[derive(Clone, Debug, Default)]
pub(in crate::transfer) struct Wanted {
    pub(in crate::transfer) reading: ReadingArgs,
    /// The format that the file's extension implies, if any.
    pub(in crate::transfer) named: Option<Form>,
    /// Whether records that cannot be parsed are reported individually while the others are
    /// imported. Set by `--max-failures`.
    pub(in crate::transfer) is_tolerant: bool,
}

impl Wanted {
    pub(in crate::transfer) fn of(args: &ImportArgs) -> Self {
        Self {
            reading: args.reading.clone(),
            named: form_of(&args.file),
            is_tolerant: args.max_failures.is_some(),
        }
    }
}

/// The reason why an import file was rejected.
#[derive(Debug)]
pub(super) enum Refusal {
    Unreadable(io::Error),
    /// The file's type or format is ambiguous or unsupported. An option may resolve the problem.
    Unclear(Doubt),
    /// A record cannot be parsed.
    Broken(Doubt),
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self::Unreadable(error)
    }
}

impl Refusal {
    pub(super) fn of(&self, path: &Path) -> Failure {
        let path = path.display();
        match self {
            Self::Unreadable(error) => Failure::other(format!("cannot import {path}: {error}")),
            Self::Broken(Doubt { why, .. }) => {
                Failure::other(format!("cannot import {path}: {why}"))
            }
            Self::Unclear(Doubt { why, .. }) => {
                Failure::usage(format!("cannot import {path}: {why}"))
            }
        }
    }

    pub(super) fn into_ways(self) -> Vec<Way> {
        match self {
            Self::Unreadable(_) => Vec::new(),
            Self::Unclear(doubt) | Self::Broken(doubt) => doubt.ways,
        }
    }
}
