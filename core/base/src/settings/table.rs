//! The macro that defines settings. One list per group gives the type, the defaults, the accepted ranges, and
//! the descriptions in `ringkeep tools settings` and docs/SETTINGS.md.

use std::fmt;
use std::ops::RangeInclusive;

use serde::Serialize;
use serde_json::Value;

use crate::secrets::redact;

/// Settings that belong together.
#[derive(Clone, Debug)]
pub struct Group {
    /// The name, such as `tls`. The settings that most nodes need have none.
    pub name: &'static str,
    /// The lines of the description.
    pub about: &'static [&'static str],
    /// The settings, in the order of their definition.
    pub settings: Vec<Setting>,
}

/// A setting and its value.
#[derive(Clone, Debug)]
pub struct Setting {
    /// The name in `key=value` pairs. Members of a group have dotted names, such as `tls.cert`.
    pub name: String,
    /// The lines of the description.
    pub about: &'static [&'static str],
    /// The value. `null` if it is not set.
    pub value: Value,
    /// The accepted numbers.
    pub range: Option<RangeInclusive<u64>>,
}

impl Setting {
    /// Creates a setting that accepts every value of its type.
    pub(super) fn new(
        group: &str,
        name: &str,
        about: &'static [&'static str],
        value: &impl Serialize,
    ) -> Self {
        let name = if group.is_empty() {
            name.to_owned()
        } else {
            format!("{group}.{name}")
        };
        // Only a path that is not UTF-8 has no JSON form.
        let value = serde_json::to_value(value).unwrap_or_default();
        Self {
            name,
            about,
            value,
            range: None,
        }
    }

    /// Limits a number to a range.
    pub(super) fn within(self, range: RangeInclusive<u64>) -> Self {
        Self {
            range: Some(range),
            ..self
        }
    }

    /// The description in one line.
    #[must_use]
    pub fn text(&self) -> String {
        self.about.concat().trim().to_owned()
    }

    /// The accepted numbers for people, such as `1 KiB to 4 GiB`.
    #[must_use]
    pub fn accepts(&self) -> Option<String> {
        let range = self.range.as_ref()?;
        Some(format!(
            "{} to {}",
            self.readable(*range.start()),
            self.readable(*range.end())
        ))
    }

    /// Formats a number for people: sizes and times have a unit, such as `64 MiB`.
    #[must_use]
    pub fn readable(&self, number: u64) -> String {
        let units: &[(u64, &str)] = if self.name.contains("bytes") {
            &[
                (1 << 40, "TiB"),
                (1 << 30, "GiB"),
                (1 << 20, "MiB"),
                (1 << 10, "KiB"),
            ]
        } else if self.name.ends_with("_ms") {
            &[(3_600_000, "h"), (60_000, "min"), (1_000, "s"), (1, "ms")]
        } else {
            &[]
        };
        match units
            .iter()
            .find(|(size, _)| number >= *size && number.is_multiple_of(*size))
        {
            Some((size, unit)) => format!("{} {unit}", number / size),
            None => number.to_string(),
        }
    }

    /// Returns an error message if the value is out of range.
    pub(super) fn fault(&self) -> Option<String> {
        let value = self.value.as_u64()?;
        let range = self.range.as_ref()?;
        let least = range.start();
        let most = range.end();
        (!range.contains(&value))
            .then(|| format!("{}={value} is not between {least} and {most}", self.name))
    }
}

/// Formats a group of settings without the secrets that may be in it.
pub(super) fn debug(
    f: &mut fmt::Formatter<'_>,
    group: &str,
    fields: &[(&str, &dyn fmt::Debug)],
) -> fmt::Result {
    let mut shown = f.debug_struct(group);
    for (name, value) in fields {
        shown.field(name, &format_args!("{}", redact(&format!("{value:?}"))));
    }
    shown.finish()
}

/// Defines a group of settings. Each has a description and the form `name: type = default, range;`. Only
/// whole numbers have a range.
macro_rules! define_settings {
    (
        $(#[doc = $purpose:literal])+
        pub struct $group:ident {
            $($(#[doc = $about:literal])+ $(#[serde($skip:ident)])? $name:ident: $type:ty = $default:expr $(, $range:expr)?;)+
        }
    ) => {
        $(#[doc = $purpose])+
        #[derive(Clone, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct $group {
            $($(#[doc = $about])+ $(#[serde($skip)])? pub $name: $type,)+
        }

        impl Default for $group {
            fn default() -> Self {
                Self { $($name: $default,)+ }
            }
        }

        impl std::fmt::Debug for $group {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let fields: &[(&str, &dyn std::fmt::Debug)] = &[$((stringify!($name), &self.$name)),+];
                $crate::settings::table::debug(f, stringify!($group), fields)
            }
        }

        impl $group {
            /// Describes these settings as the group with this name.
            pub(super) fn describe(&self, name: &'static str) -> $crate::settings::Group {
                let settings = vec![$(
                    $crate::settings::Setting::new(name, stringify!($name), &[$($about),+], &self.$name)
                        $(.within($range))?
                ),+];
                $crate::settings::Group { name, about: &[$($purpose),+], settings }
            }
        }
    };
}
pub(super) use define_settings;
