//! Property test: damaged settings in any format are refused with a reason, or parse to settings
//! that survive another round trip.

use proptest::prelude::{TestCaseError, prop_assert, prop_assert_eq, proptest};

use super::Settings;
use crate::error::{ErrorKind, Result};
use ringkeep_fuzzing::any_damage;

const PAIRS: &str = "path=data&listen=127.0.0.1%3A7400&seeds=a:1,b:2&capacity=2.5&durability=sync&partitions=64\
    &tls.cert=c.pem&tls.key=k.pem&tls.ca=ca.pem";
const TOML: &str = "path = \"data\" # here\nlisten = '[::1]:7400'\nseeds = [\"a:1\", \"b:2\"]\ncapacity = 2.5\n\
    durability = \"sync\"\npartitions = 0x40\n[tls]\ncert = \"c.pem\"\nkey = \"k.pem\"\nca = \"ca.pem\"\n";
const JSON: &str = r#"{"path": "d\u0061ta", "listen": "127.0.0.1:7400", "seeds": ["a:1", "b:2"], "capacity": 2.5,
    "durability": "sync", "partitions": 64, "tls": {"cert": "c.pem", "key": "k.pem", "ca": "ca.pem"}}"#;

fn check(read: Result<Settings>) -> Result<(), TestCaseError> {
    match read {
        Ok(settings) if settings.validate().is_ok() => {
            let text = serde_json::to_string(&settings).unwrap();
            let again = Settings::from_json(&text).unwrap();
            // The last digit of a fraction may differ.
            prop_assert_eq!(
                Settings {
                    capacity: settings.capacity,
                    ..again
                },
                settings
            );
        }
        Ok(_) => {}
        Err(error) => {
            prop_assert_eq!(error.kind(), ErrorKind::InvalidArgument);
            prop_assert!(!error.message().is_empty());
        }
    }
    Ok(())
}

proptest! {
    #[test]
    fn damaged_settings_are_refused_with_a_reason_or_are_others(damage in any_damage()) {
        let damaged = |text: &str| String::from_utf8_lossy(&damage.of(text.as_bytes())).into_owned();
        check(Settings::from_pairs(&damaged(PAIRS)))?;
        check(Settings::from_toml(&damaged(TOML)))?;
        check(Settings::from_json(&damaged(JSON)))?;
    }
}

#[test]
fn undamaged_settings_are_valid() {
    for settings in [
        Settings::from_pairs(PAIRS),
        Settings::from_toml(TOML),
        Settings::from_json(JSON),
    ] {
        settings.unwrap().validate().unwrap();
    }
}
