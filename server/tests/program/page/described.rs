//! Validates responses against `openapi.json`. Supports only the parts of JSON Schema that the file uses.

use serde_json::Value;

pub(crate) fn description() -> Value {
    serde_json::from_str(include_str!("../../../admin/src/openapi.json")).unwrap()
}

/// Returns the schema of the success response.
pub(crate) fn answer_to<'a>(description: &'a Value, method: &str, path: &str) -> &'a Value {
    let responses = &description["paths"][path][method]["responses"];
    let done = responses.get("200").unwrap_or(&responses["202"]);
    &done["content"]["application/json"]["schema"]
}

fn is(value: &Value, kind: &str) -> bool {
    match kind {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "boolean" => value.is_boolean(),
        "null" => value.is_null(),
        other => panic!("the description has a type {other:?}"),
    }
}

/// Panics with the path of the first value that violates its schema.
#[track_caller]
pub(crate) fn check(description: &Value, schema: &Value, value: &Value, place: &str) {
    if let Some(name) = schema["$ref"].as_str() {
        let found = description.pointer(name.trim_start_matches('#')).unwrap();
        return check(description, found, value, place);
    }
    if let Some(choices) = schema["oneOf"].as_array() {
        let choice = choices
            .iter()
            .find(|choice| value.is_null() == (choice["type"] == "null"))
            .unwrap();
        return check(description, choice, value, place);
    }
    let kinds = match &schema["type"] {
        Value::Array(kinds) => kinds.iter().filter_map(Value::as_str).collect(),
        kind => kind.as_str().into_iter().collect::<Vec<_>>(),
    };
    assert!(
        kinds.is_empty() || kinds.iter().any(|kind| is(value, kind)),
        "{place} is {value}, not {kinds:?}"
    );
    if let Some(values) = schema["enum"].as_array() {
        assert!(
            values.contains(value),
            "{place} is {value}, not one of {values:?}"
        );
    }
    for (at, item) in value.as_array().into_iter().flatten().enumerate() {
        check(
            description,
            &schema["items"],
            item,
            &format!("{place}[{at}]"),
        );
    }
    let Some(fields) = value.as_object() else {
        return;
    };
    for name in schema["required"].as_array().into_iter().flatten() {
        assert!(
            fields.contains_key(name.as_str().unwrap()),
            "{place} lacks {name}"
        );
    }
    for (name, field) in fields {
        let schema = schema["properties"]
            .get(name)
            .unwrap_or(&schema["additionalProperties"]);
        assert!(
            !schema.is_null() && schema != false,
            "{place}.{name} is not described"
        );
        check(description, schema, field, &format!("{place}.{name}"));
    }
}
