//! Collects settings from several sources: a file, the environment, the command line. Later values replace
//! earlier ones. Every fault is recorded with its source, so that all of them are reported together.

use serde_json::{Map, Value};

use super::error::{Error, Result};
use super::secrets::redact;
use super::settings::{Settings, TlsSettings, coerce, unknown_name};

/// Settings that are being collected. Not `Debug`, because they may contain secrets.
#[derive(Clone)]
pub struct SettingsBuilder {
    known: Map<String, Value>,
    values: Map<String, Value>,
    faults: Vec<String>,
}

impl Default for SettingsBuilder {
    fn default() -> Self {
        let known = match serde_json::to_value(Settings::default()) {
            Ok(Value::Object(known)) => known,
            _ => Map::new(),
        };
        Self {
            known,
            values: Map::new(),
            faults: Vec::new(),
        }
    }
}

impl SettingsBuilder {
    /// The names of all settings. Members of a group have dotted names, such as `tls.cert`.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let members = |(name, value): (&String, &Value)| match value {
            Value::Object(members) => members
                .keys()
                .map(|member| format!("{name}.{member}"))
                .collect(),
            _ => vec![name.clone()],
        };
        self.known.iter().flat_map(members).collect()
    }

    /// Sets a value from text, converted to the setting's type. `place` names the source in error messages.
    pub fn set_text(&mut self, place: &str, name: &str, text: &str) {
        let Some(field) = self.field(name) else {
            return self.fault(place, unknown_name(name));
        };
        match coerce(field, text) {
            Ok(value) => self.set(place, name, value),
            Err(expected) => self.fault(place, format!("{name}={text:?} is not {expected}")),
        }
    }

    /// Gives a setting its default again.
    pub fn unset(&mut self, name: &str) {
        self.values.remove(name);
    }

    /// Sets a value from text, unless a source has set it. A member of a group has a dotted name.
    pub fn set_default(&mut self, name: &str, text: &str) {
        let is_set = match name.split_once('.') {
            Some((group, member)) => self
                .values
                .get(group)
                .is_some_and(|group| group.get(member).is_some()),
            None => self.values.contains_key(name),
        };
        if !is_set {
            self.set_text("", name, text);
        }
    }

    /// Gives a close the time for a handover or the last upload. Kubernetes, ECS and gunicorn all wait 30 seconds by default.
    pub fn extend_close(&mut self) {
        self.set_default("timeouts.close_ms", "25000");
    }

    /// Adds the defaults that depend on other settings.
    fn add_defaults(&mut self) {
        if self.unchecked().archive.is_some() {
            self.extend_close();
        }
    }

    /// Sets a value. The value of a group, such as `tls`, is an object. Its other members stay unchanged.
    pub fn set(&mut self, place: &str, name: &str, value: Value) {
        let Some(field) = self.field(name) else {
            return self.fault(place, unknown_name(name));
        };
        if field.is_object() {
            return self.set_group(place, name, value);
        }
        let mut alone = Map::new();
        insert(&mut alone, name, value.clone());
        match serde_json::from_value::<Settings>(Value::Object(alone)) {
            Ok(_) => insert(&mut self.values, name, value),
            Err(error) => self.fault(place, format!("{name}: {error}")),
        }
    }

    fn set_group(&mut self, place: &str, group: &str, value: Value) {
        match value {
            // An empty `tls` group must not lead to unencrypted connections.
            Value::Object(members) if members.is_empty() && group == "tls" => {
                self.fault(place, TlsSettings::INCOMPLETE);
            }
            Value::Object(members) => {
                for (member, value) in members {
                    self.set(place, &format!("{group}.{member}"), value);
                }
            }
            _ => self.fault(
                place,
                format!("{group} is a group of settings: set {group}.NAME"),
            ),
        }
    }

    /// The default of a setting or group.
    fn field(&self, name: &str) -> Option<&Value> {
        match name.split_once('.') {
            Some((group, member)) => self.known.get(group)?.get(member),
            None => self.known.get(name),
        }
    }

    /// Sets everything in a JSON object.
    pub fn set_json(&mut self, text: &str) {
        match serde_json::from_str::<Map<String, Value>>(text) {
            Ok(values) => self.set_all("", values),
            Err(error) => self.fault("settings", error.to_string()),
        }
    }

    /// Sets everything in a TOML text.
    pub fn set_toml(&mut self, place: &str, text: &str) {
        match toml::from_str::<Map<String, Value>>(text) {
            Ok(values) => self.set_all(place, values),
            Err(error) => {
                let before = error
                    .span()
                    .and_then(|span| text.get(..span.start))
                    .unwrap_or_default();
                let line = before.split('\n').count();
                // The complete error would quote the line, which may contain a secret.
                self.fault(place, format!("line {line}: {}", error.message()));
            }
        }
    }

    fn set_all(&mut self, place: &str, values: Map<String, Value>) {
        for (name, value) in values {
            self.set(place, &name, value);
        }
    }

    /// Records a fault that the caller has found.
    pub fn fault(&mut self, place: &str, what: impl AsRef<str>) {
        let colon = if place.is_empty() { "" } else { ": " };
        self.faults.push(format!("{place}{colon}{}", what.as_ref()));
    }

    /// Returns the settings so far, without the values that had a fault.
    #[must_use]
    pub fn unchecked(&self) -> Settings {
        serde_json::from_value(Value::Object(self.values.clone())).unwrap_or_default()
    }

    /// Returns the settings for a caller who adds to them, such as the path, and checks them afterwards.
    ///
    /// # Errors
    /// `InvalidArgument` if there was a fault. The message also lists the faults of the other settings.
    pub fn settings(mut self) -> Result<Settings> {
        self.add_defaults();
        if self.faults.is_empty() {
            let settings = serde_json::from_value(Value::Object(self.values));
            return settings.map_err(|error| Error::invalid(error.to_string()));
        }
        let mut settings = self.unchecked();
        // The caller may still add the path, so its absence is no fault yet.
        settings.path.get_or_insert_default();
        self.faults.extend(settings.faults());
        Err(Error::invalid(self.faults.join("; ")))
    }

    /// Returns the settings after the checks that a node makes.
    ///
    /// # Errors
    /// All faults: unknown names, wrong types, values out of range, and settings that contradict each other.
    pub fn checked(mut self) -> Result<Settings, Vec<String>> {
        self.add_defaults();
        let settings = self.unchecked();
        self.faults.extend(settings.faults());
        if self.faults.is_empty() {
            return Ok(settings);
        }
        // An `Error` hides secrets by itself, but these faults are plain strings.
        Err(self
            .faults
            .iter()
            .map(|fault| redact(fault).into_owned())
            .collect())
    }
}

/// Inserts a value. A member of a group goes into the object of its group.
fn insert(settings: &mut Map<String, Value>, name: &str, value: Value) {
    let Some((group, member)) = name.split_once('.') else {
        settings.insert(name.to_owned(), value);
        return;
    };
    let group = settings
        .entry(group)
        .or_insert_with(|| Value::Object(Map::new()));
    if let Value::Object(members) = group {
        members.insert(member.to_owned(), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_word_replaces_an_earlier_one() {
        let mut builder = SettingsBuilder::default();
        builder.set("file", "n", Value::from(2));
        builder.set_text("environment", "n", "3");
        builder.set_text("environment", "seeds", "a:1,b:2");
        let settings = builder.settings().unwrap();
        assert_eq!((settings.n, settings.seeds.len()), (3, 2));
    }

    #[test]
    fn the_members_of_a_group_are_set_one_by_one() {
        let mut builder = SettingsBuilder::default();
        builder.set(
            "file",
            "tls",
            serde_json::json!({"cert": "old", "key": "k"}),
        );
        builder.set_text("environment", "tls.cert", "new");
        builder.set_text("environment", "tls.ca", "a");
        assert!(builder.names().contains(&"tls.ca".to_owned()));
        assert!(builder.clone().checked().is_ok());
        let tls = builder.settings().unwrap().tls;
        assert_eq!((tls.cert, tls.key), (Some("new".into()), Some("k".into())));
    }

    #[test]
    fn a_group_without_members_is_refused() {
        let mut builder = SettingsBuilder::default();
        builder.set("f.toml", "tls", Value::from("cert.pem"));
        builder.set("f.toml", "tls", serde_json::json!({}));
        builder.set(
            "f.toml",
            "tls",
            serde_json::json!({"colour": "red", "ca": 5}),
        );
        let faults = builder.checked().unwrap_err();
        let begins = [
            "f.toml: tls is a group",
            "f.toml: tls needs",
            "f.toml: tls.ca:",
            "f.toml: unknown",
        ];
        assert_eq!(faults.len(), begins.len(), "{faults:?}");
        assert!(
            faults
                .iter()
                .zip(begins)
                .all(|(fault, begin)| fault.starts_with(begin)),
            "{faults:?}"
        );
    }

    #[test]
    fn every_error_names_its_source() {
        let mut builder = SettingsBuilder::default();
        builder.set("f.toml", "colour", Value::from("red"));
        builder.set("f.toml", "n", Value::from("many"));
        builder.set_text("RINGKEEP_CREATE", "create", "maybe");
        builder.set_text("--partitions", "partitions", "100");
        let faults = builder.checked().unwrap_err();
        let begins = [
            "f.toml: unknown",
            "f.toml: n:",
            "RINGKEEP_CREATE: create=",
            "partitions=100",
        ];
        assert_eq!(faults.len(), begins.len(), "{faults:?}");
        assert!(
            faults
                .iter()
                .zip(begins)
                .all(|(fault, begin)| fault.starts_with(begin)),
            "{faults:?}"
        );
    }

    #[test]
    fn a_fault_of_a_name_hides_none_of_a_range() {
        let mut builder = SettingsBuilder::default();
        builder.set_toml("f.toml", "colour = \"red\"\nn = 9\nattach = true\n");
        builder.set_json(r#"{"partitions": 100}"#);
        let error = builder.settings().unwrap_err();
        for part in ["f.toml: unknown option \"colour\"", "n=9", "partitions=100"] {
            assert!(error.message().contains(part), "{error}");
        }
        assert!(!error.message().contains("attach"), "{error}");
    }

    #[test]
    fn a_file_that_is_no_toml_is_not_quoted() {
        let mut builder = SettingsBuilder::default();
        builder.set_toml("f.toml", "n = 1\ntoken = hidden 5\n");
        let error = builder.settings().unwrap_err();
        assert!(error.message().starts_with("f.toml: line 2: "), "{error}");
        assert!(!error.message().contains("hidden"), "{error}");
    }
}
