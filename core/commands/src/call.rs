//! A command with its arguments.

use bytes::Bytes;
use smallvec::SmallVec;

use super::reply::Done;
use super::table::{Command, Rights, Spec, takes};
use super::view::{Expiry, FoundValue, View};
use crate::Keys;
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::Time;
use ringkeep_base::inner;

/// The most commands in a request.
pub const CALLS_MAX: usize = 16_384;
/// The most arguments of all commands in a request.
pub const ARGUMENTS_MAX: usize = 65_536;
/// The length of the longest 64-bit integer.
const NUMBER_BYTES_MAX: usize = 20;

/// The arguments of a command, without its name.
pub type Arguments = SmallVec<Bytes, 2>;

/// A command with its arguments.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Call {
    /// The command.
    pub command: Command,
    /// Its arguments.
    pub arguments: Arguments,
    /// When a new value expires, unless the arguments say it.
    pub expiry: Expiry,
}

/// A condition on the state of a key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Expected {
    /// There is no value.
    Absent,
    /// There is a value.
    Present,
    /// The value still has this version.
    Version(Time),
}

static EMPTY: Bytes = Bytes::new();

impl Command {
    /// A call of this command whose new values expire as the bucket says.
    pub fn call(self, arguments: impl IntoIterator<Item = Bytes>) -> Call {
        Call {
            command: self,
            arguments: arguments.into_iter().collect(),
            expiry: Expiry::Bucket,
        }
    }
}

impl Call {
    /// Reads a key.
    pub fn get(key: impl Into<Bytes>) -> Self {
        Command::Get.call([key.into()])
    }

    /// Writes a value.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>, expiry: Expiry) -> Self {
        Self {
            expiry,
            ..Command::Set.call([key.into(), value.into()])
        }
    }

    /// Deletes a key.
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Command::Del.call([key.into()])
    }

    /// Refuses the transaction unless the key is in this state.
    pub fn check(key: impl Into<Bytes>, expected: Expected) -> Self {
        let state = match expected {
            Expected::Absent => Bytes::new(),
            Expected::Present => Bytes::from_static(b"*"),
            Expected::Version(version) => version.0.to_string().into(),
        };
        Command::Check.call([key.into(), state])
    }

    /// Turns a `put` or a `delete` into one that refuses a collection. It must read the key for that.
    #[must_use]
    pub fn sparing_collections(self) -> Self {
        match self.command {
            Command::Set => Self {
                command: Command::Put,
                ..self
            },
            Command::Del => Self {
                command: Command::Delete,
                ..self
            },
            _ => self,
        }
    }

    /// Runs the command.
    ///
    /// # Errors
    /// Its error reply, or the reason to end the transaction.
    pub fn run(&self, view: &mut dyn View) -> Done {
        (self.command.spec().run)(view, self)
    }

    /// The argument with this index. Empty if there is none.
    #[must_use]
    pub fn argument(&self, index: usize) -> &Bytes {
        self.arguments.get(index).unwrap_or(&EMPTY)
    }

    /// The arguments from this index on.
    #[must_use]
    pub fn options(&self, from: usize) -> &[Bytes] {
        self.arguments.get(from..).unwrap_or_default()
    }

    /// The first argument, which is a key in all commands that have one.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        self.argument(0)
    }

    /// The arguments that are keys.
    #[inline]
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.command.spec().keys.among(&self.arguments)
    }

    /// The arguments that may be values of the application.
    #[must_use]
    pub fn values(&self) -> &[Bytes] {
        match self.command {
            Command::Push | Command::Put | Command::Fill | Command::Restore | Command::Revert => {
                self.arguments.get(1..2).unwrap_or_default()
            }
            Command::Set
            | Command::SetNx
            | Command::SetEx
            | Command::PSetEx
            | Command::SetRange
            | Command::GetSet
            | Command::MSet
            | Command::Append => self.options(1),
            _ => &[],
        }
    }

    /// Whether the command can change something.
    #[must_use]
    #[inline]
    pub fn writes(&self) -> bool {
        self.command.spec().rights == Rights::Write
    }

    /// Whether the command may read a stored value.
    #[must_use]
    pub fn reads(&self) -> bool {
        // Only a write without options, such as `NX`, and with an expiry of its own is blind.
        !matches!(self.command, Command::Set | Command::Restore)
            || self.arguments.len() > 2
            || self.expiry == Expiry::Keep
    }

    /// Whether the command reads other records than those of its keys.
    #[must_use]
    pub fn reads_inner_records(&self) -> bool {
        use Command::{Claim, DeadJobs, Extend, Finish, Push, QueueStats, RateLimit, Revive};
        matches!(
            self.command,
            RateLimit | Push | Claim | Extend | Finish | QueueStats | DeadJobs | Revive
        ) || matches!(
            self.command,
            Command::ExtensionRead | Command::ExtensionWrite | Command::Revert | Command::Collect
        ) || matches!(self.command, Command::DeleteQueue | Command::Discard)
    }

    /// Whether the command may wait at the leader, so that its duration says nothing.
    #[must_use]
    pub fn is_long_poll(&self) -> bool {
        self.command == Command::Poll
    }

    /// Whether the command runs a script.
    #[must_use]
    pub fn is_script(&self) -> bool {
        matches!(
            self.command,
            Command::ExtensionRead | Command::ExtensionWrite
        ) && self.argument(2).starts_with(b"eval")
    }

    /// The size of the arguments in bytes.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        self.arguments.iter().map(Bytes::len).sum()
    }

    /// Checks the number of the arguments, and the size of the keys.
    ///
    /// # Errors
    /// `InvalidArgument`.
    pub fn validate(&self, key_bytes_max: usize) -> Result<()> {
        let Spec {
            name, arity, keys, ..
        } = self.command.spec();
        if !takes(*arity, self.arguments.len() + 1) {
            return Err(Error::invalid(format!(
                "wrong number of arguments for '{name}' command"
            )));
        }
        let is_allowed = |key: &Bytes| {
            use Command::{Acquire, Collect, Release, Renew, Restore, Revert};
            matches!(
                self.command,
                Restore | Revert | Acquire | Renew | Release | Collect
            ) && is_inner_key(key)
        };
        let check = |key: &Bytes| {
            if is_allowed(key) {
                Ok(())
            } else {
                check_key(key, key_bytes_max)
            }
        };
        match keys {
            Keys::First => check(self.key()),
            _ => self.keys().try_for_each(check),
        }
    }

    /// The expiry of a value that replaces a changed one.
    #[must_use]
    pub fn expiry_after(&self, before: Option<&FoundValue>) -> Expiry {
        before.map_or(self.expiry, |before| {
            before.expires.map_or(Expiry::Never, Expiry::AtMs)
        })
    }

    /// One call for each key of a command on several keys.
    pub fn for_each_key(&self) -> impl Iterator<Item = Self> {
        let (command, length) = match self.command {
            Command::MGet => (Command::Get, 1),
            Command::MSet => (Command::Set, 2),
            command => (command, 1),
        };
        self.arguments
            .chunks(length)
            .map(move |arguments| command.call(arguments.iter().cloned()))
    }
}

/// Whether a key can be that of an inner record.
#[must_use]
pub fn is_inner_key(key: &[u8]) -> bool {
    // 96 bytes are left for the mark, the kind, the length of the name, and the suffix.
    inner::name(key).is_some() && key.len() <= inner::NAME_BYTES_MAX + 96
}

/// Checks a key of the application.
///
/// # Errors
/// `InvalidArgument` if it is empty or too long, or if it begins as inner keys do.
#[inline]
pub fn check_key(key: &[u8], bytes_max: usize) -> Result<()> {
    match key.len() {
        0 => Err(Error::invalid(
            "the key is empty: give it at least one byte",
        )),
        bytes if bytes > bytes_max => Err(Error::invalid(format!(
            "the key has {bytes} bytes, more than {bytes_max}"
        ))),
        _ if inner::is_inner(key) => Err(Error::invalid(
            "keys that begin with 17 bytes 0xFF are reserved for Ringkeep: use another key",
        )),
        _ => Ok(()),
    }
}

/// Checks the size of a value.
///
/// # Errors
/// `InvalidArgument` if it is too large.
#[inline]
pub fn check_value(value: &[u8], bytes_max: usize) -> Result<()> {
    if value.len() > bytes_max {
        return Err(Error::invalid(format!(
            "the value has {} bytes, more than {bytes_max}",
            value.len()
        )));
    }
    Ok(())
}

/// The rights that these commands need together.
pub fn rights<'a>(calls: impl IntoIterator<Item = &'a Call>) -> Rights {
    calls
        .into_iter()
        .map(|call| call.command.spec().rights)
        .max()
        .unwrap_or(Rights::Read)
}

/// Parses an integer as Redis does: no plus sign, spaces or leading zeros.
#[must_use]
pub fn number(text: &[u8]) -> Option<i64> {
    // Do not read a long value, because a transaction could do so many thousand times.
    let is_plain = text.len() <= NUMBER_BYTES_MAX
        && !matches!(text, [b'+', ..] | [b'0', _, ..] | [b'-', b'0', ..]);
    if !is_plain {
        return None;
    }
    let (sign, digits) = match text {
        [] | [b'-'] => return None,
        [b'-', digits @ ..] => (-1, digits),
        digits => (1, digits),
    };
    let mut sum = 0_i64;
    for digit in digits {
        let digit = i64::from(char::from(*digit).to_digit(10)?);
        sum = sum.checked_mul(10)?.checked_add(sign * digit)?;
    }
    Some(sum)
}
