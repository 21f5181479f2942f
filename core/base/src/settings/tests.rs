//! Tests of parsing, validating and describing settings.

use std::collections::BTreeSet;

use super::*;

#[test]
fn no_part_of_a_token_is_in_a_message() {
    for text in [
        "token=half&hidden",
        "token=%ffhidden",
        "timeout=1s&token=a&hidden&r=1",
    ] {
        let error = parse_pairs(text).unwrap_err();
        assert!(!error.message().contains("hidden"), "{error}");
    }
    assert!(
        parse_pairs("consistency")
            .unwrap_err()
            .message()
            .contains("consistency")
    );
}

#[test]
fn pairs_take_the_type_of_their_field() {
    let settings = Settings::from_pairs(
        "create=1&listen=127.0.0.1%3A7400&seeds=a:1,b:2&capacity=2.5&durability=sync&n=2",
    )
    .unwrap();
    assert!(settings.create);
    assert_eq!(settings.listen.as_deref(), Some("127.0.0.1:7400"));
    assert_eq!(settings.seeds, ["a:1", "b:2"]);
    assert_eq!((settings.capacity, settings.n), (2.5, 2));
    assert_eq!(settings.durability, Durability::Sync);
    let settings = Settings::from_pairs("tls.cert=c.pem&tls.key=k.pem").unwrap();
    assert_eq!(
        settings.tls.cert.as_deref(),
        Some(std::path::Path::new("c.pem"))
    );
    assert!(
        settings
            .validate()
            .unwrap_err()
            .message()
            .contains("cert, key and ca")
    );
    for bad in ["tls=x", "tls.colour=x", "n.x=1", "tls.=x"] {
        assert!(Settings::from_pairs(bad).is_err(), "{bad}");
    }
}

#[test]
fn every_fault_is_reported() {
    let error = Settings::from_pairs("n=x&colour=red&create=maybe").unwrap_err();
    for part in ["n=\"x\"", "\"colour\"", "create=\"maybe\""] {
        assert!(error.message().contains(part), "{error}");
    }
    let settings = Settings {
        n: 9,
        partitions: 100,
        capacity: f64::NAN,
        ..Settings::default()
    };
    let error = settings.validate().unwrap_err();
    for part in ["n=9", "partitions=100", "capacity=NaN"] {
        assert!(error.message().contains(part), "{error}");
    }
}

#[test]
fn leaving_loopback_needs_insecure() {
    let listen = || Some("0.0.0.0:0".to_owned());
    let unreachable = Settings {
        listen: listen(),
        insecure: true,
        ..Settings::default()
    };
    assert!(
        unreachable
            .validate()
            .unwrap_err()
            .message()
            .contains("advertise")
    );
    for address in ["0.0.0.0:7400", "[::]:7400", "db1.example:0"] {
        let error = Settings {
            advertise: Some(address.to_owned()),
            ..unreachable.clone()
        }
        .validate()
        .unwrap_err();
        assert!(
            error.message().contains(&format!("cannot reach {address}")),
            "{error}"
        );
    }
    let advertise = Some("db1.example:7400".to_owned());
    let open = |insecure| Settings {
        listen: listen(),
        advertise: advertise.clone(),
        insecure,
        ..Settings::default()
    };
    assert!(open(false).validate().is_err());
    assert!(open(true).validate().is_ok());
    let file = || Some(PathBuf::from("x.pem"));
    let tls = TlsSettings {
        cert: file(),
        key: file(),
        ca: file(),
        tokens: None,
    };
    assert!(Settings { tls, ..open(false) }.validate().is_ok());
    let page = |host: &str| Settings {
        admin: Some(format!("{host}:0")),
        ..Settings::default()
    };
    assert!(page("127.0.0.1").validate().is_ok());
    assert!(page("0.0.0.0").validate().is_err());
    assert!(
        Settings {
            insecure: true,
            ..page("0.0.0.0")
        }
        .validate()
        .is_ok()
    );
}

#[test]
fn the_defaults_are_valid_and_survive_json_and_toml() {
    let settings = Settings::default();
    settings.validate().unwrap();
    assert_eq!(
        Settings::from_json(&serde_json::to_string(&settings).unwrap()).unwrap(),
        settings
    );
    assert_eq!(Settings::from_toml("").unwrap(), settings);
}

#[test]
fn every_setting_is_described() {
    let groups = Settings::default().groups();
    let described: BTreeSet<_> = groups
        .iter()
        .flat_map(|group| &group.settings)
        .map(|setting| setting.name.clone())
        .collect();
    let known: BTreeSet<_> = SettingsBuilder::default().names().into_iter().collect();
    assert_eq!(described, known);
}

/// The names that a class, an interface or a function declares, one per line.
fn declared<'a>(text: &'a str, header: &str) -> BTreeSet<&'a str> {
    let (_, body) = text.split_once(header).unwrap();
    let lines = body
        .lines()
        .skip(1)
        .take_while(|line| line.is_empty() || line.starts_with(' '));
    lines
        .filter_map(|line| {
            line.trim_start()
                .trim_start_matches("readonly ")
                .split_once([':', '?'])
        })
        .map(|(name, _)| name)
        .filter(|name| {
            name.chars()
                .all(|letter| letter.is_ascii_lowercase() || letter == '_')
        })
        .collect()
}

#[test]
fn python_and_node_declare_every_setting() {
    const PYTHON: &str = include_str!("../../../../python/ringkeep/_types.py");
    const PYTHON_OPEN: &str = include_str!("../../../../python/ringkeep/__init__.py");
    const NODE: &str = include_str!("../../../../node/lib/settings.d.ts");
    let groups = Settings::default().groups();
    let types = [
        "Settings",
        "TlsConfig",
        "TimeoutSettings",
        "LimitSettings",
        "StorageSettings",
        "RedisSettings",
    ];
    assert_eq!(groups.len(), types.len());
    for (group, name) in groups.iter().zip(types) {
        let member = |setting: &Setting| setting.name.rsplit('.').next().unwrap().to_owned();
        let mut names: BTreeSet<_> = group.settings.iter().map(member).collect();
        let mut python = declared(PYTHON, &format!("class {name}("));
        if group.name.is_empty() {
            names.extend(groups.iter().skip(1).map(|group| group.name.to_owned()));
            // `open` has arguments for the settings that most users need.
            python.extend(declared(PYTHON_OPEN, "def open("));
            python.remove("config");
        }
        let names: BTreeSet<_> = names.iter().map(String::as_str).collect();
        assert_eq!(python, names, "python/ringkeep/_types.py");
        assert_eq!(
            declared(NODE, &format!("interface {name} ")),
            names,
            "node/lib/settings.d.ts"
        );
    }
}

#[test]
fn no_setting_shows_a_secret_that_was_given_as_its_value() {
    let token = "0123456789abcdef".repeat(4);
    let key = "-----BEGIN KEY-----\nhidden0123456789abcdef\n-----END KEY-----\n";
    for name in crate::SettingsBuilder::default().names() {
        for secret in [&token, key, "ringkeep://a:1?token=0123456789abcdef"] {
            let mut builder = crate::SettingsBuilder::default();
            builder.set_text("", &name, secret);
            let shown = format!("{:?} {:?}", builder.clone().checked(), builder.settings());
            assert!(!shown.contains("0123456789abcdef"), "{shown}");
        }
    }
}
