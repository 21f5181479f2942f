"""Generates the functions of the addon, their methods in JavaScript, the errors and the declarations of types."""

from description import BUCKET_SETTINGS, ERRORS, FIELDS, GROUPS, METHODS, OPERATIONS, Error, Group, Operation, type_name
from kinds import ARGUMENTS, RESULTS, camel, pascal
from layout import Files, indent, lines, listed, rust_file, translated, variant, wrap

IMPORTS = """
    use napi::bindgen_prelude::External;
    use napi_derive::napi;
    use ringkeep_surface::Operation;

    use crate::arguments::{self, Octets};
    use crate::bucket::Bucket;
"""
SETTING_TYPES = {
    "bool": "boolean",
    "Vec<String>": "string[]",
    "Durability": "'sync' | 'interval'",
    "Kind": "'strong' | 'eventual'",
}
SETTING_TYPES |= dict.fromkeys(["u8", "u16", "u32", "u64", "f64"], "number")
SETTING_TYPES |= dict.fromkeys(["String", "Secret", "PathBuf"], "string")


def class_name(error: Error) -> str:
    return error.name.removesuffix("Error") + "Error"


def base_name(error: Error) -> str:
    return class_name(ERRORS[error.extends]) if error.extends else "RingkeepError"


def comment(text: str) -> str:
    line = f"/** {' '.join(text.split())} */"
    return line if len(line) <= 118 else lines("/**", wrap(text, " * ", 118), " */")


def described(text: str) -> str:
    return comment(translated(text, lambda name: f"`{camel(name)}`", lambda error: f"a {class_name(error)}"))


def native(operation: Operation) -> str:
    declared = ["bucket: &External<Bucket>", "id: u32", *(f"{each.name}: {each.kind.napi}" for each in operation.arguments)]
    declared += operation.options.napi if operation.options else []
    return lines(
        "#[napi]",
        listed(f"pub(crate) fn bucket_{operation.name}(", declared, ") -> i64 {"),
        indent(variant(operation, "from_napi", "bucket.run(id, || Ok(", "))")),
        "}",
    )


def integers(operation: Operation) -> list[str]:
    """Returns the arguments that make the result a BigInt if they are one."""
    names = [each.name for each in operation.arguments if each.kind is ARGUMENTS["integer"]]
    return names if operation.result is RESULTS["integer"] else []


def method(operation: Operation) -> str:
    declared = {each.name: each.name + f" = {each.default}" * bool(each.default) for each in operation.arguments}
    given = ["this.#native", "id", *(each.code("javascript") for each in operation.arguments), *operation.options.javascript]
    finish, copy = operation.result.javascript, ""
    if named := operation.node_options:
        copy = f"const {{ {', '.join(map(declared.pop, named))} }} = options.checkObject(o)"
        given[-1] = given[-1].replace("[", "[" + "".join(f"'{name}', " for name in named))
    if operation.has_range and operation.writes:
        copy = "options.checkBounds(o)"
    if operation.result is RESULTS["integer"]:
        finish = "".join(f"typeof {name} === 'bigint' ? BigInt : " for name in integers(operation)) + "Number"
    if operation.result is RESULTS["entry"]:
        copy, given[2] = "key = ownKey(key)", "key"
    body = lines(
        copy,
        listed(f"const start = (id) => native.bucket{pascal(operation.name)}(", given, ")", 2, 114),
        f"return run(start, signalOf(o), this.#view.codec{f', {finish}' * bool(finish)})",
    )
    attempt = "attemptWrite(o, " if operation.repeats else "attempt("
    head = f"{camel(operation.name)}({', '.join([*declared.values(), 'o'])}) {{"
    return lines(head, f"  return {attempt}() => {{", indent(body, 4), "  })", "}")


def declaration(operation: Operation) -> str:
    def signature(big: list[str]) -> str:
        declared = {
            each.name: f"{each.name}: bigint" if each.name in big else f"{each.name}{'?' * bool(each.default)}: {each.kind.typescript}"
            for each in operation.arguments
        }
        named = "; ".join(map(declared.pop, operation.node_options))
        options = (f"o: {{ {named} }} & " if named else "o?: ") + operation.options.typescript
        result = "bigint" if big else operation.result.typescript
        return listed(f"{camel(operation.name)}(", [*declared.values(), options], f"): Promise<{result}>", 2, 118)

    big = integers(operation)
    exact = " With a BigInt, the result is an exact BigInt; a number is exact up to 2^53." * bool(big)
    return lines(described(operation.described() + exact), signature([]), signature(big) if big else "")


def error_class(error: Error) -> str:
    members = [f"static kind = '{error.code}'"]
    if error.fields:
        members += ["constructor(message, fields = {}) {", "  super(message, fields)"]
        for name in error.fields:
            default = FIELDS[name]["node"].partition(" = ")[2]
            members.append(f"  this.{name} = fields.{name}{f' ?? {default}' * bool(default)}")
        members.append("}")
    if big := [f"{name}: this.{name}?.toString()" for name in error.fields if "bigint" in FIELDS[name]["node"]]:
        members += ["/** JSON has no BigInt. */", "toJSON() {", f"  return {{ ...this, {', '.join(big)} }}", "}"]
    return lines(f"class {class_name(error)} extends {base_name(error)} {{", indent(lines(*members), 2), "}")


def error_declaration(error: Error) -> str:
    types = {name: FIELDS[name]["node"].partition(" = ")[0] for name in error.fields}
    generic = "<V = unknown>" * any(kind.startswith("V") for kind in types.values())
    members = lines(*(lines(described(FIELDS[name]["about"]), f"readonly {name}: {kind}") for name, kind in types.items()))
    body = f"{{\n{indent(members, 2)}\n}}" if members else "{}"
    return lines(described(error.about), f"export class {class_name(error)}{generic} extends {base_name(error)} {body}")


def interface(name: str, about: str, members: list[tuple[str, str]]) -> str:
    body = lines(*(lines(comment(text), member) for text, member in members))
    return lines(comment(about), f"export interface {name} {{", indent(body, 2), "}")


def settings_interface(group: Group) -> str:
    members = []
    for each in group.settings:
        kind = SETTING_TYPES.get(each.type, type_name(each.type))
        # Every use of TLS needs the authority.
        members.append((each.about, f"ca: {kind}" if each.name == "ca" else f"{each.name}?: {kind} | undefined"))
    return interface(group.name, group.about, members)


def bucket_interfaces() -> str:
    settings = [(camel(name), each["about"], each.get("node")) for name, each in BUCKET_SETTINGS.items()]
    changing = [setting for setting in settings if setting[0] not in ("kind", "colocated")]
    given = [(about, f"{name}?: {(kind or 'number | null').removesuffix(' | undefined')} | undefined") for name, about, kind in changing]
    shown = [(about, f"{name}: {kind or 'number | undefined'}") for name, about, kind in settings]
    return "\n\n".join([
        interface("BucketSettings", "The settings of a bucket that can change. `null` removes a time.", given),
        interface("BucketInfo", "A bucket and its settings.", [("The name of the bucket.", "name: string"), *shown]),
    ])


def bucket_check(name: str, setting: dict[str, str]) -> str:
    if "time" in setting:
        return f"{camel(name)}: ['{name}_ms', 'a number of milliseconds or null', removable, Number],"
    return f"{camel(name)}: ['{name}', '{setting['accepts']}', {setting['check']}],"


def files() -> Files:
    about = "One function for each operation of a bucket, behind `node/lib/bucket.js`."
    names = lines(*(f"{class_name(error)}," for error in ERRORS.values()))
    header = "// Settings of a node. Generated by `scripts/generate` from core/base/src/settings.rs; do not edit."
    return {
        "bindings/node/src/operations.rs": rust_file(about, IMPORTS, *map(native, OPERATIONS)),
        "node/index.js": {"imports": names, "exports": names},
        "node/index.d.ts": {
            "operations": lines(*map(declaration, METHODS)),
            "strong operations": " ".join(f"| '{camel(operation.name)}'" for operation in METHODS if operation.strong),
        },
        "node/lib/bucket.js": {"operations": "\n\n".join(map(method, METHODS))},
        "node/lib/errors.js": {"errors": "\n\n".join(map(error_class, ERRORS.values())), "names": names},
        "node/lib/errors.d.ts": {"errors": lines(*map(error_declaration, ERRORS.values()))},
        "node/lib/settings.d.ts": "\n\n".join([header, *map(settings_interface, GROUPS)]) + "\n",
        "node/lib/admin.d.ts": {"settings": bucket_interfaces()},
        "node/lib/options.js": {"settings": lines(*(bucket_check(*item) for item in BUCKET_SETTINGS.items()))},
    }
