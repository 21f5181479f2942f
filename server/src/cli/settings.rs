//! Collects the settings of a node. The environment overrides the TOML file, and the command line overrides
//! both. Mistakes in all three are reported together.

use std::path::Path;

use ringkeep::{Settings, Variables};
use ringkeep_base::SettingsBuilder;
use ringkeep_base::settings::pem_text;
use serde_json::{Map, Value};

use super::arguments::Serve;
use super::outcome::Failure;

/// Default listen address, unless the node has seeds and may accept other machines.
const LISTEN_DEFAULT: &str = "127.0.0.1:7400";

#[derive(Default)]
struct Gathered {
    node: SettingsBuilder,
}

impl Gathered {
    fn file(&mut self, path: &Path) {
        let place = path.display().to_string();
        let table = std::fs::read_to_string(path)
            .map_err(|error| error.to_string())
            .and_then(|text| {
                toml::from_str::<Map<String, Value>>(&text).map_err(|error| fault(&text, &error))
            });
        match table {
            Ok(table) => {
                for (name, value) in table {
                    self.node.set(&place, &name, value);
                }
            }
            Err(error) => self.node.fault(&place, error),
        }
    }

    fn command_line(&mut self, serve: &Serve) {
        for pair in &serve.set {
            match pair.split_once('=') {
                Some((name @ ("secret" | "archive_secret"), _)) => self.refuse_visible(name),
                Some(("tls.key", text)) if pem_text(Path::new(text)).is_some() => {
                    self.refuse_visible("tls.key");
                }
                Some((name, text)) => self.node.set_text("--set", name, text),
                None => self
                    .node
                    .fault("--set", format!("{pair:?} has no '=': write NAME=VALUE")),
            }
        }
        let flag = |on: bool| on.then(|| "true".to_owned());
        for (name, text) in [
            ("path", serve.path.clone()),
            ("listen", serve.listen.clone()),
            ("seeds", serve.seeds.clone()),
            ("cluster_name", serve.cluster_name.clone()),
            ("create", flag(serve.create)),
            ("location", serve.location.clone()),
            ("admin", serve.admin.clone()),
            ("redis.listen", serve.redis.clone()),
            ("insecure", flag(serve.insecure)),
            (
                "timeout_ms",
                serve.timeout.map(|timeout| timeout.as_millis().to_string()),
            ),
        ] {
            if let Some(text) = text {
                let stem = name.trim_end_matches(".listen").trim_end_matches("_ms");
                let option = stem.replace('_', "-");
                self.node.set_text(&format!("--{option}"), name, &text);
            }
        }
    }

    fn refuse_visible(&mut self, name: &str) {
        let variable = Variables::name(name);
        self.node.fault(
            "--set",
            format!("other users of this machine can read {name}: set {variable} instead"),
        );
    }
}

/// Describes a TOML syntax error in one line, without quoting the text, which may contain secrets.
pub(super) fn fault(text: &str, error: &toml::de::Error) -> String {
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else {
        return error.message().to_owned();
    };
    let line = before.matches('\n').count() + 1;
    let column = before
        .chars()
        .rev()
        .take_while(|letter| *letter != '\n')
        .count()
        + 1;
    format!("line {line}, column {column}: {}", error.message())
}

/// Collects the settings from all sources.
///
/// # Errors
/// `Usage` with all mistakes and their sources.
pub(super) fn gather(serve: &Serve, variables: &Variables) -> Result<Settings, Failure> {
    let mut gathered = Gathered::default();
    if let Some(path) = &serve.config {
        gathered.file(path);
    }
    variables.apply(&mut gathered.node);
    gathered.command_line(serve);
    let given = gathered.node.unchecked();
    let is_public = !given.seeds.is_empty() && (given.has_tls() || given.insecure);
    gathered.node.set_default(
        "listen",
        if is_public {
            Settings::LISTEN_WITH_SEEDS
        } else {
            LISTEN_DEFAULT
        },
    );
    gathered.node.checked().map_err(Failure::Usage)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::super::arguments::{Arguments, Command};
    use super::*;

    #[test]
    fn a_node_listens_for_other_machines_only_with_seeds_and_a_secret() {
        let Command::Serve(serve) = Arguments::parse_from(["ringkeep", "serve"]).command else {
            panic!("serve")
        };
        let seeds = ("RINGKEEP_SEEDS", "a:1");
        let secret = ("RINGKEEP_SECRET", "0123456789abcdef0123456789abcdef");
        let listen = |variables: &[(&str, &str)]| {
            let variables = Variables::new(variables.iter().copied());
            gather(&serve, &variables).unwrap().listen.unwrap()
        };
        assert_eq!([listen(&[seeds]), listen(&[secret])], ["127.0.0.1:7400"; 2]);
        assert_eq!(listen(&[seeds, secret]), "0.0.0.0:7400");
    }

    #[test]
    fn the_redis_gateway_has_its_own_group_of_settings() {
        let Command::Serve(serve) =
            Arguments::parse_from(["ringkeep", "serve", "--redis", "127.0.0.1:6379"]).command
        else {
            panic!("serve")
        };
        let redis = gather(
            &serve,
            &Variables::new([("RINGKEEP_REDIS_BUCKET", "orders")]),
        )
        .unwrap()
        .redis;
        assert_eq!(
            (redis.listen.as_deref(), redis.bucket.as_deref()),
            (Some("127.0.0.1:6379"), Some("orders"))
        );
    }
}
