//! What the caller says of a file, and why it is not taken so.

use std::io;
use std::path::Path;

use super::doubt::{Doubt, Way};
use crate::args::{Form, ImportArgs, ReadingArgs};
use crate::exit::Failure;
use crate::transfer::form_of;

/// What the caller says of a file.
#[derive(Clone, Debug, Default)]
pub(in crate::transfer) struct Wanted {
    pub(in crate::transfer) reading: ReadingArgs,
    /// The form that the file's name tells.
    pub(in crate::transfer) named: Option<Form>,
    /// Records that cannot be read are told one by one, and the others taken.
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

/// Why a file is not taken.
#[derive(Debug)]
pub(super) enum Refusal {
    Unreadable(io::Error),
    /// An option decides.
    Unclear(Doubt),
    /// A record cannot be read.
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
