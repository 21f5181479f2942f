//! `ringkeep tools settings`: prints all settings with their defaults and trade-offs. The output is a settings file
//! in which every line is a comment. A test keeps docs/SETTINGS.md equal to the same list.

use ringkeep::Settings;
use ringkeep_base::settings::{Group, Setting};
use serde_json::{Value, json};

use super::arguments::Common;
use super::outcome::Outcome;
use super::output::Output;

pub(super) fn print(common: &Common) -> Outcome {
    let out = Output::new(common.json);
    let groups = Settings::default().groups();
    if !out.json {
        return Ok(out.line(template(&groups))?);
    }
    let described = |setting: &Setting| {
        let range = setting
            .range
            .as_ref()
            .map(|range| [*range.start(), *range.end()]);
        json!({ "name": setting.name, "default": setting.value, "range": range, "text": setting.text() })
    };
    let settings: Vec<Value> = groups
        .iter()
        .flat_map(|group| &group.settings)
        .map(described)
        .collect();
    Ok(out.value(&settings)?)
}

fn title(group: &Group) -> &str {
    if group.name.is_empty() {
        "general"
    } else {
        group.name
    }
}

/// Returns a settings file with all defaults as comments.
fn template(groups: &[Group]) -> String {
    let mut lines = vec!["# To change a setting, remove the # in front of its name.".to_owned()];
    for group in groups {
        lines.push(format!("\n## {}", title(group)));
        lines.extend(group.about.iter().map(|line| format!("#{line}")));
        for setting in &group.settings {
            lines.push(String::new());
            lines.extend(setting.about.iter().map(|line| format!("#{line}")));
            if let Some(range) = setting.accepts() {
                lines.push(format!("# Accepts {range}."));
            }
            let value = if setting.value.is_null() {
                Value::from("")
            } else {
                setting.value.clone()
            };
            lines.push(format!("#{} = {value}", setting.name));
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Separates the introduction of the document from the generated part.
    const MARK: &str = "<!-- To generate the rest, run: UPDATE_SETTINGS=1 cargo test -p ringkeep-server reference -->\n";

    fn markdown(groups: &[Group]) -> String {
        let mut text = String::new();
        for group in groups {
            let about: Vec<_> = group.about.iter().map(|line| line.trim()).collect();
            text += &format!("\n## {}\n\n{}\n\n", title(group), about.join("\n"));
            text += "| setting | default | accepts | meaning |\n|---|---|---|---|\n";
            for setting in &group.settings {
                let default = match &setting.value {
                    Value::Null => "not set".to_owned(),
                    value => value
                        .as_u64()
                        .map_or_else(|| format!("`{value}`"), |number| setting.readable(number)),
                };
                let accepts = setting.accepts().unwrap_or_default();
                text += &format!(
                    "| `{}` | {default} | {accepts} | {} |\n",
                    setting.name,
                    setting.text()
                );
            }
        }
        text
    }

    #[test]
    fn the_document_lists_all_settings() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/SETTINGS.md");
        let committed = std::fs::read_to_string(&path).unwrap();
        let (introduction, _) = committed.split_once(MARK).unwrap();
        let generated = format!(
            "{introduction}{MARK}{}",
            markdown(&Settings::default().groups())
        );
        if std::env::var_os("UPDATE_SETTINGS").is_some() {
            return std::fs::write(&path, generated).unwrap();
        }
        assert!(
            committed == generated,
            "docs/SETTINGS.md is outdated: run `UPDATE_SETTINGS=1 cargo test -p ringkeep-server reference`"
        );
    }

    #[test]
    fn the_output_is_a_settings_file_with_all_defaults() {
        let text = template(&Settings::default().groups());
        let is_setting = |line: &&str| line.starts_with(|letter: char| letter.is_ascii_lowercase());
        let is_set = |line: &&str| !line.ends_with("= \"\"");
        let lines: Vec<_> = text
            .lines()
            .filter_map(|line| line.strip_prefix('#'))
            .filter(is_setting)
            .filter(is_set)
            .collect();
        assert!(lines.contains(&"partitions = 256"), "{text}");
        assert_eq!(
            Settings::from_toml(&lines.join("\n")).unwrap(),
            Settings::default()
        );
        assert_eq!(Settings::from_toml(&text).unwrap(), Settings::default());
    }
}
