//! Reads passwords from a terminal prompt or from a file.
//!
//! A password is never passed as an argument, because every user of the machine can read the
//! arguments of a process.

use std::io::{self, BufRead as _};
use std::path::Path;

use crate::exit::Failure;

/// Returns the login password of `user`, from `file` if there is one and otherwise from a prompt.
pub(crate) fn read_for_login(user: &str, file: Option<&Path>) -> Result<String, Failure> {
    match file {
        Some(file) => from_file(file),
        None => prompt_hidden(&format!("Password for {user}: ")),
    }
}

/// Returns a new password, from `file` if there is one and otherwise from a prompt. The prompt
/// hides the input, so the password must be entered twice.
pub(crate) fn read_new(file: Option<&Path>) -> Result<String, Failure> {
    if let Some(file) = file {
        return from_file(file);
    }
    let password = prompt_hidden("New password: ")?;
    if password.is_empty() {
        return Err(Failure::usage(
            "the password must not be empty. To remove a password, run: kv user password NAME --remove",
        ));
    }
    if prompt_hidden("Repeat the password: ")? == password {
        Ok(password)
    } else {
        Err(Failure::usage(
            "the passwords do not match: nothing was changed",
        ))
    }
}

fn prompt_hidden(prompt: &str) -> Result<String, Failure> {
    rpassword::prompt_password(prompt).map_err(|error| {
        Failure::usage(format!(
            "cannot prompt for a password without a terminal ({error}). Use --password-file FILE to log in, or --from FILE to set a \
             new password"
        ))
    })
}

/// Reads a password from the first line of `file`, or of standard input for `-`. The line break
/// that editors add is removed.
pub(crate) fn from_file(file: &Path) -> Result<String, Failure> {
    let read_failure = |error: io::Error| {
        Failure::other(format!(
            "cannot read password file {}: {error}",
            file.display()
        ))
    };
    let mut line = String::new();
    if file == Path::new("-") {
        io::stdin()
            .lock()
            .read_line(&mut line)
            .map_err(read_failure)?;
    } else {
        let opened = std::fs::File::open(file).map_err(read_failure)?;
        io::BufReader::new(opened)
            .read_line(&mut line)
            .map_err(read_failure)?;
    }
    let password = line.trim_end_matches(['\r', '\n']);
    if password.is_empty() {
        return Err(Failure::usage(format!(
            "the first line of password file {} is empty: put the password on that line",
            file.display()
        )));
    }
    Ok(password.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_is_the_first_line_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("password");
        for text in ["pass word", "pass word\n", "pass word\r\nmore"] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(from_file(&file).unwrap(), "pass word", "{text:?}");
        }
        std::fs::write(&file, "\nsecond").unwrap();
        assert_eq!(from_file(&file).unwrap_err().code(), 2);
        assert_eq!(from_file(dir.path()).unwrap_err().code(), 1);
    }
}
