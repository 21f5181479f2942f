//! Settings from the environment variables `RINGKEEP_*`, for `from_env` and for the program. An unknown variable
//! is an error: a misspelt `RINGKEEP_SEEDS` would otherwise turn each replica into a cluster of its own.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use crate::CollectMap;
use crate::error::{Error, Result};
use crate::settings::Settings;
use crate::settings_builder::SettingsBuilder;

const PREFIX: &str = "RINGKEEP_";
/// Variables that are no settings of a node. `ringkeep lock` sets `FENCE` for its command.
const OTHERS: [&str; 4] = ["connect", "token", "config", "fence"];
/// Variables of Ringkeep's own tests, which the processes that they start inherit.
const TESTS: [&str; 8] = [
    "attacks",
    "flips",
    "kills",
    "lifecycle_times",
    "measure",
    "megabytes",
    "rounds",
    "steps",
];
/// The value of `RINGKEEP_ARCHIVE` that accepts the risk of having none.
const NO_ARCHIVE: &str = "none";
/// The least Jaro similarity of a suggestion, as for the options of the program.
const SIMILARITY_MIN: f64 = 0.7;

/// A copy of the variables `RINGKEEP_*`. Not `Debug`, because they may contain secrets.
#[derive(Clone, Default)]
pub struct Variables(BTreeMap<String, OsString>);

impl Variables {
    /// Copies the variables of Ringkeep from an environment, such as `std::env::vars_os()`. Templates leave
    /// some empty, and those count as not set. An empty path is an error, because the data would stay in memory.
    pub fn new(all: impl IntoIterator<Item = (impl Into<OsString>, impl Into<OsString>)>) -> Self {
        let all = all
            .into_iter()
            .map(|(name, value)| (name.into().to_string_lossy().into_owned(), value.into()));
        let is_set = |(name, value): &(String, OsString)| {
            name.starts_with(PREFIX) && (!value.is_empty() || *name == Self::name("path"))
        };
        Self(all.filter(is_set).collect())
    }

    /// The name of the variable for a setting: `RINGKEEP_TLS_CA` for `tls.ca`.
    #[must_use]
    pub fn name(setting: &str) -> String {
        format!("{PREFIX}{}", setting.replace('.', "_").to_uppercase())
    }

    /// The value of the variable for a setting.
    #[must_use]
    pub fn get(&self, setting: &str) -> Option<&str> {
        self.0.get(&Self::name(setting))?.to_str()
    }

    /// Sets the settings that have a variable, and records a fault for each wrong variable.
    pub fn apply(&self, builder: &mut SettingsBuilder) {
        let settings: BTreeMap<_, _> = builder
            .names()
            .into_iter()
            .map(|name| (Self::name(&name), name))
            .collect_map();
        let others = OTHERS.map(Self::name);
        let tests = TESTS.map(Self::name);
        for (variable, value) in &self.0 {
            match (settings.get(variable), value.to_str()) {
                (_, None) => {
                    builder.fault(variable, "the value is not UTF-8: set it again as text");
                }
                (Some(name), Some(NO_ARCHIVE)) if name == "archive" => builder.unset(name),
                (Some(name), Some(text)) => builder.set_text(variable, name, text),
                _ if others.contains(variable) || tests.contains(variable) => {}
                (None, Some(text)) if is_service_link(variable, text) => {}
                _ => builder.fault(variable, unknown(variable, settings.keys().chain(&others))),
            }
        }
    }

    /// Returns the settings of a node. The variables override the file `RINGKEEP_CONFIG`, and both override
    /// `path`. By default, a node with a directory shares it, and a node with seeds listens for other machines.
    /// An ephemeral node has 25 seconds to close.
    ///
    /// # Errors
    /// `InvalidArgument` with all faults and their sources.
    pub fn node_settings(&self, path: Option<&Path>) -> Result<Settings> {
        let mut builder = SettingsBuilder::default();
        match path.map(Path::to_str) {
            Some(Some(path)) => builder.set_text("", "path", path),
            Some(None) => builder.fault("", "the path is not UTF-8: choose another directory"),
            None => {}
        }
        if let Some(file) = self.get("config") {
            match std::fs::read_to_string(file) {
                Ok(text) => builder.set_toml(file, &text),
                Err(error) => builder.fault(
                    &Self::name("config"),
                    format!("cannot read {file}: {error}"),
                ),
            }
        }
        self.apply(&mut builder);
        let given = builder.unchecked();
        match given.path {
            Some(path) if path.as_os_str().is_empty() => {
                builder.fault("", "the path is empty: leave it out to keep data in memory");
            }
            Some(_) => builder.set_default("attach", "true"),
            None => {}
        }
        if !given.seeds.is_empty() {
            builder.set_default("listen", Settings::LISTEN_WITH_SEEDS);
        }
        if given.ephemeral {
            builder.extend_close();
        }
        if given.ephemeral && given.archive.is_none() && self.get("archive").is_none() {
            builder.fault("", "RINGKEEP_EPHEMERAL needs RINGKEEP_ARCHIVE, such as s3://bucket/app. Without an archive, all data is \
                 lost if all replicas stop at once, and a lost majority needs an operator. To accept that, set \
                 RINGKEEP_ARCHIVE=none");
        }
        builder
            .checked()
            .map_err(|faults| Error::invalid(faults.join("; ")))
    }
}

/// Whether Kubernetes has set this variable for a service whose name begins with `ringkeep`.
fn is_service_link(variable: &str, value: &str) -> bool {
    let has_port_number = variable
        .split("_PORT_")
        .skip(1)
        .any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    variable.ends_with("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT")
        || has_port_number
        || (variable.ends_with("_PORT") && value.contains("://"))
}

fn unknown<'a>(variable: &str, known: impl Iterator<Item = &'a String>) -> String {
    let stem = |name: &str| name.strip_prefix(PREFIX).unwrap_or(name).to_uppercase();
    let similar = known.map(|name| (strsim::jaro(&stem(variable), &stem(name)), name));
    match similar
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .filter(|(similarity, _)| *similarity > SIMILARITY_MIN)
    {
        Some((_, name)) => format!("unknown variable. Did you mean {name}?"),
        None => "unknown variable. `ringkeep tools settings` lists all settings".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    fn settings(path: Option<&str>, variables: &[(&str, &str)]) -> Result<Settings> {
        Variables::new(variables.iter().copied()).node_settings(path.map(Path::new))
    }

    #[test]
    fn without_variables_a_node_is_alone_and_shares_its_directory() {
        assert_eq!(
            settings(None, &[("HOME", "x")]).unwrap(),
            Settings::default()
        );
        let shared = Settings {
            path: Some("data".into()),
            attach: true,
            ..Settings::default()
        };
        assert_eq!(settings(Some("data"), &[]).unwrap(), shared);
        assert_eq!(
            settings(Some("other"), &[("RINGKEEP_PATH", "data")]).unwrap(),
            shared
        );
        assert!(
            !settings(Some("data"), &[("RINGKEEP_ATTACH", "false")])
                .unwrap()
                .attach
        );
        assert!(
            settings(Some(""), &[])
                .unwrap_err()
                .message()
                .contains("the path is empty")
        );
    }

    #[test]
    fn with_seeds_a_node_listens_for_other_machines_and_needs_a_secret() {
        let secret = "0123456789abcdef".repeat(2);
        let mut variables = vec![("RINGKEEP_SEEDS", "app.internal:7400")];
        assert!(
            settings(None, &variables)
                .unwrap_err()
                .message()
                .contains("set secret")
        );
        variables.push(("RINGKEEP_SECRET", &secret));
        assert_eq!(
            settings(None, &variables).unwrap().listen.unwrap(),
            "0.0.0.0:7400"
        );
        variables.push(("RINGKEEP_LISTEN", "[::]:7400"));
        assert_eq!(
            settings(None, &variables).unwrap().listen.unwrap(),
            "[::]:7400"
        );
    }

    #[test]
    fn an_ephemeral_node_has_more_time_to_close_unless_that_is_set() {
        let mut variables = vec![
            ("RINGKEEP_EPHEMERAL", "true"),
            ("RINGKEEP_ARCHIVE", "none"),
            ("RINGKEEP_TIMEOUTS_PEER_MS", "900"),
        ];
        assert_eq!(
            settings(None, &variables).unwrap().timeouts.close_ms,
            25_000
        );
        variables.push(("RINGKEEP_TIMEOUTS_CLOSE_MS", "5000"));
        assert_eq!(settings(None, &variables).unwrap().timeouts.close_ms, 5_000);
    }

    #[test]
    fn an_ephemeral_node_needs_an_archive_or_the_word_none() {
        let ephemeral = ("RINGKEEP_EPHEMERAL", "true");
        let error = settings(None, &[ephemeral]).unwrap_err();
        assert!(error.message().contains("RINGKEEP_ARCHIVE=none"), "{error}");
        let accepted = settings(None, &[ephemeral, ("RINGKEEP_ARCHIVE", "none")]);
        assert_eq!(accepted.unwrap().archive, None);
    }

    #[test]
    fn empty_variables_count_as_not_set_and_a_flag_has_any_case() {
        let mut variables = Vec::from_iter(
            ["RINGKEEP_SEEDS", "RINGKEEP_SECRET", "RINGKEEP_ARCHIVE"].map(|name| (name, "")),
        );
        variables.push(("RINGKEEP_EPHEMERAL", "False"));
        assert_eq!(settings(None, &variables).unwrap(), Settings::default());
        assert!(settings(None, &[("RINGKEEP_PATH", "")]).is_err());
    }

    #[test]
    fn variables_override_the_settings_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("ringkeep.toml");
        let variables = [
            ("RINGKEEP_CONFIG", file.to_str().unwrap()),
            ("RINGKEEP_TIMEOUTS_PEER_MS", "7"),
        ];
        assert!(
            settings(None, &variables)
                .unwrap_err()
                .message()
                .starts_with("RINGKEEP_CONFIG: cannot read")
        );
        std::fs::write(&file, "n = 5\ntimeouts.peer_ms = 6").unwrap();
        let settings = settings(None, &variables).unwrap();
        assert_eq!((settings.n, settings.timeouts.peer_ms), (5, 7));
    }

    #[test]
    fn a_misspelt_variable_is_refused_with_a_suggestion_and_without_its_value() {
        for (variable, advice) in [
            ("RINGKEEP_SEED", "Did you mean RINGKEEP_SEEDS?"),
            ("RINGKEEP_seeds", "Did you mean RINGKEEP_SEEDS?"),
            ("RINGKEEP_SECERT", "Did you mean RINGKEEP_SECRET?"),
            ("RINGKEEP_EPHEMERIAL", "Did you mean RINGKEEP_EPHEMERAL?"),
            ("RINGKEEP_CONECT", "Did you mean RINGKEEP_CONNECT?"),
            (
                "RINGKEEP_PORT",
                "`ringkeep tools settings` lists all settings",
            ),
            ("RINGKEEP_", "`ringkeep tools settings` lists all settings"),
        ] {
            let error = settings(None, &[(variable, "7400")]).unwrap_err();
            assert_eq!(
                error.message(),
                format!("{variable}: unknown variable. {advice}")
            );
        }
        let error = Variables::new([("RINGKEEP_SEEDS", OsString::from_vec(vec![0xff]))])
            .node_settings(None);
        assert_eq!(
            error.unwrap_err().message(),
            "RINGKEEP_SEEDS: the value is not UTF-8: set it again as text"
        );
    }

    #[test]
    fn the_variables_of_kubernetes_services_are_ignored() {
        for service in ["RINGKEEP", "RINGKEEP_PEERS", "RINGKEEP_PORT_A"] {
            for (suffix, value) in [
                ("SERVICE_HOST", "10.0.0.1"),
                ("SERVICE_PORT", "7400"),
                ("SERVICE_PORT_ADMIN", "7480"),
                ("PORT", "tcp://10.0.0.1:7400"),
                ("PORT_7400_TCP", "tcp://10.0.0.1:7400"),
                ("PORT_7400_TCP_PROTO", "tcp"),
                ("PORT_7400_TCP_PORT", "7400"),
                ("PORT_7400_UDP_ADDR", "10.0.0.1"),
            ] {
                assert_eq!(
                    settings(None, &[(&format!("{service}_{suffix}"), value)]).unwrap(),
                    Settings::default()
                );
            }
        }
    }
}
