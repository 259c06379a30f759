//! The user's options for parsing an import file, and the errors with which a file can be rejected.

use std::io;
use std::path::Path;

use super::ambiguous_format::{Ambiguity, OptionSuggestion};
use crate::args::{ImportArgs, ImportFormat, ParseArgs};
use crate::exit::Failure;
use crate::transfer::import_format_for;

/// The settings from the command line that control how an import file is parsed.
#[derive(Clone, Debug, Default)]
pub(in crate::transfer) struct SourceOptions {
    pub(in crate::transfer) reading: ParseArgs,
    /// The format that the file's extension implies, if any.
    pub(in crate::transfer) extension_format: Option<ImportFormat>,
    /// Whether records that cannot be parsed are reported individually while the others are
    /// imported. Set by `--max-failures`.
    pub(in crate::transfer) allows_failures: bool,
    pub(in crate::transfer) key_prefix: Option<String>,
}

impl SourceOptions {
    pub(in crate::transfer) fn from_args(args: &ImportArgs) -> Self {
        Self {
            reading: args.parsing.clone(),
            extension_format: import_format_for(&args.file),
            allows_failures: args.max_failures.is_some(),
            key_prefix: args.key_prefix.clone(),
        }
    }
}

/// The reason why an import file was rejected.
#[derive(Debug)]
pub(super) enum SourceError {
    Io(io::Error),
    /// The file's type or format is ambiguous or unsupported. The error may suggest command-line
    /// options with which the file can be imported.
    Ambiguous(Ambiguity),
    /// A record cannot be parsed.
    Malformed(Ambiguity),
}

impl From<io::Error> for SourceError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl SourceError {
    pub(super) fn to_failure(&self, path: &Path) -> Failure {
        let path = path.display();
        match self {
            Self::Io(error) => Failure::other(format!("cannot import {path}: {error}")),
            Self::Malformed(Ambiguity { message, .. }) => {
                Failure::other(format!("cannot import {path}: {message}"))
            }
            Self::Ambiguous(Ambiguity { message, .. }) => {
                Failure::usage(format!("cannot import {path}: {message}"))
            }
        }
    }

    pub(super) fn into_suggestions(self) -> Vec<OptionSuggestion> {
        match self {
            Self::Io(_) => Vec::new(),
            Self::Ambiguous(ambiguity) | Self::Malformed(ambiguity) => ambiguity.suggestions,
        }
    }
}
