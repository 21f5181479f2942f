//! Results of commands: exit codes and error messages.

use std::io;

use ringkeep::{Error, ErrorKind};
use ringkeep_base::secrets::redact;
use serde_json::json;

use super::output::complain;

/// Result of a command.
pub(super) type Outcome = Result<(), Failure>;

/// Why a command failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// The key does not exist. This has an exit code but no message.
    Absent,
    /// The command line or the settings are invalid, with one message per mistake.
    Usage(Vec<String>),
    /// A line of the shell is invalid or asks for help.
    Line(clap::Error),
    /// An error from the store.
    Store(Error),
    /// The reader of the output has closed it. This is not an error.
    Unread,
    /// The error was already printed. Contains the exit code.
    Reported(u8),
}

impl Failure {
    pub(super) fn exit_code(&self) -> u8 {
        match self {
            Self::Unread => 0,
            Self::Reported(code) => *code,
            Self::Absent => 1,
            Self::Usage(_) => 2,
            Self::Line(error) => u8::try_from(error.exit_code()).unwrap_or(2),
            Self::Store(error) => match error.kind() {
                ErrorKind::ConditionFailed => 1,
                ErrorKind::InvalidArgument | ErrorKind::NoSuchBucket if !error.maybe_applied() => 2,
                // Another attempt might apply a write twice.
                _ if error.retryable() && !error.maybe_applied() => 4,
                _ => 3,
            },
        }
    }

    pub(super) fn tell(&self, as_json: bool) {
        match self {
            Self::Line(error) if !error.use_stderr() => {
                // Fails only if the output is closed.
                let _told = error.print();
            }
            Self::Line(error) if !as_json => {
                complain(redact(&error.render().to_string()).trim_end());
            }
            _ => {
                for line in self.lines(as_json) {
                    complain(&line);
                }
            }
        }
    }

    /// Returns the lines of the error message.
    pub(super) fn lines(&self, as_json: bool) -> Vec<String> {
        let faults = match self {
            Self::Absent | Self::Unread | Self::Reported(_) => return Vec::new(),
            Self::Usage(faults) => faults.clone(),
            Self::Line(error) => {
                let text = error.render().to_string();
                vec![text.trim().trim_start_matches("error: ").to_owned()]
            }
            Self::Store(error) => {
                if as_json {
                    let code = error.kind().code();
                    let message = error.to_string();
                    let maybe_applied = error.maybe_applied();
                    let error = json!({
                        "error": code,
                        "message": message,
                        "retryable": error.retryable(),
                        "maybe_applied": maybe_applied,
                        "request": error.request(),
                    });
                    return vec![error.to_string()];
                }
                let maybe = match error.request() {
                    Some(request) => format!(" (it may have been applied: request {request})"),
                    None if error.maybe_applied() => " (it may have been applied)".to_owned(),
                    None => String::new(),
                };
                // The message of an invalid request already says what to do.
                let more = match error.kind() {
                    ErrorKind::InvalidArgument | ErrorKind::NoSuchBucket => String::new(),
                    kind => format!("; `ringkeep tools error {}` says more", kind.code()),
                };
                vec![format!("{error}{maybe}{more}")]
            }
        };
        let line = |fault: &str| {
            if as_json {
                json!({ "error": ErrorKind::InvalidArgument.code(), "message": fault }).to_string()
            } else {
                format!("ringkeep: {fault}")
            }
        };
        faults.iter().map(|fault| line(&redact(fault))).collect()
    }
}

impl From<clap::Error> for Failure {
    fn from(error: clap::Error) -> Self {
        Self::Line(error)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::Unread;
        }
        Self::Store(Error::io("input or output", error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_without_effect_say_that_the_command_may_succeed_later() {
        let late = Error::new(ErrorKind::Timeout, "late");
        assert_eq!(Failure::Store(late.clone()).exit_code(), 4);
        assert_eq!(Failure::Store(late.maybe_applied_if(true)).exit_code(), 3);
    }

    #[test]
    fn an_error_names_the_request_that_may_have_been_applied() {
        let late = Error::new(ErrorKind::Timeout, "late").maybe_applied_if(true);
        let failure = Failure::Store(late.with_request(Some("1-2-3".to_owned())));
        assert!(
            failure
                .lines(false)
                .concat()
                .contains("(it may have been applied: request 1-2-3)")
        );
        assert!(
            failure
                .lines(true)
                .concat()
                .contains(r#""request":"1-2-3""#)
        );
    }
}
