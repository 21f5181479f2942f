//! Collects the settings of a node. The environment overrides the TOML file, and the command line overrides
//! both. Mistakes in all three are reported together.

use std::path::Path;

use ringkeep::{Settings, Variables};
use ringkeep_base::SettingsBuilder;
use ringkeep_base::settings::pem_text;
use serde_json::{Map, Value};

use super::arguments::Serve;
use super::outcome::Failure;
use crate::redis::GatewaySettings;

/// Default listen address, unless the node has seeds and may accept other machines.
const LISTEN_DEFAULT: &str = "127.0.0.1:7400";
/// Settings of the Redis gateway, which the core does not know: listen address, bucket, TLS.
const OWN: [&str; 3] = ["redis.listen", "redis.bucket", "redis.tls"];

/// Settings of a node and its optional Redis gateway.
#[derive(Debug)]
pub(super) struct Served {
    pub(super) node: Settings,
    pub(super) redis: Option<GatewaySettings>,
}

#[derive(Default)]
struct Gathered {
    node: SettingsBuilder,
    own: Map<String, Value>,
}

impl Gathered {
    fn set_text(&mut self, place: &str, name: &str, text: &str) {
        if OWN.contains(&name) {
            self.own.insert(name.to_owned(), Value::from(text));
        } else {
            self.node.set_text(place, name, text);
        }
    }

    fn set(&mut self, place: &str, name: &str, value: Value) {
        match value {
            Value::Object(members) if name == "redis" => {
                for (member, value) in members {
                    self.set(place, &format!("redis.{member}"), value);
                }
            }
            Value::String(text) if OWN.contains(&name) => self.set_text(place, name, &text),
            Value::Bool(on) if name == "redis.tls" => self.set_text(place, name, &on.to_string()),
            _ if OWN.contains(&name) => self.node.fault(place, format!("{name}: expected a string")),
            _ => self.node.set(place, name, value),
        }
    }

    fn file(&mut self, path: &Path) {
        let place = path.display().to_string();
        let table = std::fs::read_to_string(path).map_err(|error| error.to_string()).and_then(|text| {
            toml::from_str::<Map<String, Value>>(&text).map_err(|error| fault(&text, &error))
        });
        match table {
            Ok(table) => {
                for (name, value) in table {
                    self.set(&place, &name, value);
                }
            }
            Err(error) => self.node.fault(&place, error),
        }
    }

    fn environment(&mut self, variables: &Variables) {
        variables.apply(&mut self.node);
        for name in OWN {
            if let Some(text) = variables.get(name) {
                self.set_text(&Variables::name(name), name, text);
            }
        }
    }

    fn command_line(&mut self, serve: &Serve) {
        for pair in &serve.set {
            match pair.split_once('=') {
                Some(("secret", _)) => self.refuse_visible("secret"),
                Some(("tls.key", text)) if pem_text(Path::new(text)).is_some() => {
                    self.refuse_visible("tls.key");
                }
                Some((name, text)) => self.set_text("--set", name, text),
                None => self.node.fault("--set", format!("{pair:?} has no '=': write NAME=VALUE")),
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
            ("insecure", flag(serve.insecure)),
            ("timeout_ms", serve.timeout.map(|timeout| timeout.as_millis().to_string())),
        ] {
            if let Some(text) = text {
                self.set_text(&format!("--{}", name.replace('_', "-")), name, &text);
            }
        }
        if let Some(listen) = &serve.redis {
            self.set_text("--redis", "redis.listen", listen);
        }
    }

    fn refuse_visible(&mut self, name: &str) {
        let variable = Variables::name(name);
        self.node
            .fault("--set", format!("other users of this machine can read {name}: set {variable} instead"));
    }

    fn served(self) -> Result<Served, Failure> {
        let text_of = |name: &str| self.own.get(name).and_then(Value::as_str).filter(|text| !text.is_empty());
        // Needed even if other settings of the node are invalid.
        let tls = self.node.unchecked().tls;
        let (node, mut faults) = match self.node.checked() {
            Ok(node) => (node, Vec::new()),
            Err(faults) => (Settings::default(), faults),
        };
        let secure = match text_of("redis.tls") {
            None | Some("false") => false,
            Some("true") => true,
            Some(other) => {
                faults.push(format!("redis.tls={other:?} is not true or false"));
                false
            }
        };
        let redis = text_of("redis.listen").map(|listen| GatewaySettings {
            // If the node's settings are invalid, their defaults must not cause errors about the gateway.
            insecure: node.insecure || !faults.is_empty(),
            bucket: text_of("redis.bucket").unwrap_or("default").to_owned(),
            tokens: node.tls.tokens.clone(),
            tls: secure.then_some(tls),
            clients_max: node.limits.connections,
            clients_per_address_max: node.limits.connections_per_address,
            handshake: std::time::Duration::from_millis(node.timeouts.connect_ms),
            ..GatewaySettings::new(listen)
        });
        faults.extend(redis.as_ref().and_then(|redis| redis.validate().err()).map(|error| error.to_string()));
        if faults.is_empty() { Ok(Served { node, redis }) } else { Err(Failure::Usage(faults)) }
    }
}

/// Describes a TOML syntax error in one line, without quoting the text, which may contain secrets.
pub(super) fn fault(text: &str, error: &toml::de::Error) -> String {
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else {
        return error.message().to_owned();
    };
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|letter| *letter != '\n').count() + 1;
    format!("line {line}, column {column}: {}", error.message())
}

/// Collects the settings from all sources.
///
/// # Errors
/// `Usage` with all mistakes and their sources.
pub(super) fn gather(serve: &Serve, variables: &Variables) -> Result<Served, Failure> {
    let mut gathered = Gathered::default();
    if let Some(path) = &serve.config {
        gathered.file(path);
    }
    gathered.environment(variables);
    gathered.command_line(serve);
    let given = gathered.node.unchecked();
    let is_public = !given.seeds.is_empty() && (given.has_tls() || given.insecure);
    gathered.node.set_default("listen", if is_public { Settings::LISTEN_WITH_SEEDS } else { LISTEN_DEFAULT });
    gathered.served()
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
        let (seeds, secret) =
            (("RINGKEEP_SEEDS", "a:1"), ("RINGKEEP_SECRET", "0123456789abcdef0123456789abcdef"));
        let listen = |variables: &[(&str, &str)]| {
            let variables = Variables::new(variables.iter().copied());
            gather(&serve, &variables).unwrap().node.listen.unwrap()
        };
        assert_eq!([listen(&[seeds]), listen(&[secret])], ["127.0.0.1:7400"; 2]);
        assert_eq!(listen(&[seeds, secret]), "0.0.0.0:7400");
    }

    #[test]
    fn the_redis_gateway_has_its_own_group_of_settings() {
        let mut gathered = Gathered::default();
        let group = serde_json::json!({ "listen": "127.0.0.1:6379", "bucket": "carts", "tls": false });
        gathered.set("ringkeep.toml", "redis", group);
        gathered.environment(&Variables::new([("RINGKEEP_REDIS_BUCKET", "orders")]));
        let redis = gathered.served().unwrap().redis.unwrap();
        assert_eq!((redis.listen.as_str(), redis.bucket.as_str()), ("127.0.0.1:6379", "orders"));

        let mut gathered = Gathered::default();
        gathered.set("ringkeep.toml", "redis", serde_json::json!({ "listen": 6379, "port": 6379 }));
        let Err(Failure::Usage(faults)) = gathered.served() else { panic!("both settings are wrong") };
        let expected = ["redis.listen: expected a string", "unknown option \"redis.port\""];
        assert_eq!(faults, expected.map(|fault| format!("ringkeep.toml: {fault}")));
    }
}
