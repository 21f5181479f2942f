"""Reads api.toml, and the settings of a node from the `define_settings!` of the core."""

import re
import tomllib
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import kinds
from kinds import pascal

ROOT = Path(__file__).resolve().parents[2]
API = tomllib.loads((ROOT / "bindings/api.toml").read_text(encoding="utf-8"))


@dataclass
class Argument:
    name: str
    kind: kinds.Argument
    default: str

    def code(self, part: str) -> str:
        """Returns a field of the kind, with the name of the argument in it."""
        return getattr(self.kind, part).replace("$", self.name)


class Operation:
    def __init__(self, name: str, given: dict[str, Any]) -> None:
        given = dict(given)
        self.name, self.about, self.returns = name, given.pop("about"), given.pop("returns", "")
        self.writes, self.by_hand = given.pop("writes", False), given.pop("by_hand", False)
        self.strong = given.pop("strong", False)
        if self.strong:
            self.about += " Only in strong buckets."
        self.cpp_name = given.pop("cpp_name", name)
        self.node_options = given.pop("node_options", [])
        self.arguments = []
        for argument, text in given.pop("arguments", {}).items():
            kind, _, default = text.partition(" = ")
            self.arguments.append(Argument(argument, kinds.ARGUMENTS[kind], default))
        options = given.pop("options", None)
        self.options = kinds.change_options(options) if isinstance(options, list) else options and kinds.OPTIONS[options]
        self.has_range = options == "range"
        self.repeats = self.writes and (options == "write" or isinstance(options, list) and "retry" in options)
        result = None if self.by_hand else given.pop("result")
        self.result = kinds.record(name, result) if isinstance(result, dict) else result and kinds.RESULTS[result]
        names = ", ".join(argument.name for argument in self.arguments)
        bucket = "bucket.strong()" if self.strong else "bucket"
        self.call = given.pop("call", f"{bucket}.{name}({names}).options(options)")
        if given:
            raise SystemExit(f"api.toml: the operation {name} has unknown keys: {', '.join(given)}")

    def fields(self, part: str) -> list[tuple[str, str]]:
        """Returns the fields of the variant of `Operation`, each with that part of its kind."""
        fields = [(argument.name, argument.code(part)) for argument in self.arguments]
        return fields + ([("options", getattr(self.options, part))] if self.options else [])

    def described(self) -> str:
        return f"{self.about} Returns {self.returns}." if self.returns else self.about


@dataclass
class Error:
    code: str
    number: int
    about: str
    name: str = ""
    extends: str = ""
    builtin: str = ""
    errno: str = ""
    retryable: bool = False
    fields: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.name = self.name or pascal(self.code)


@dataclass
class Setting:
    name: str
    about: str
    #: The type in Rust, without `Option`.
    type: str


@dataclass
class Group:
    name: str
    about: str
    settings: list[Setting]


def setting_groups() -> list[Group]:
    """Returns the groups of settings, the outermost one last."""
    groups = []
    for path in [*sorted(ROOT.glob("core/base/src/settings/*.rs")), ROOT / "core/base/src/settings.rs"]:
        for block in re.findall(r"^define_settings! \{\n(.*?)^\}", path.read_text(encoding="utf-8"), re.M | re.S):
            items = re.findall(r"((?: *///.*\n)+) *(?:pub struct (\w+)|(\w+): (?:Option<(\w+)>|(\S+)) =)", block)
            (about, name, *_), *members = ((" ".join(about.replace("///", "").split()), *rest) for about, *rest in items)
            settings = [Setting(member, text, optional or plain) for text, _, member, optional, plain in members]
            groups.append(Group(type_name(name), about, settings))
    return groups


def type_name(group: str) -> str:
    """Clients have certificates too, so these are no settings of a node in other languages."""
    return "TlsConfig" if group == "TlsSettings" else group


OPERATIONS = [Operation(*item) for item in API["operations"].items()]
#: The operations whose public methods are generated.
METHODS = [operation for operation in OPERATIONS if not operation.by_hand]
ERRORS = {code: Error(code, **given) for code, given in API["errors"].items()}
FIELDS = API["fields"]
BUCKET_SETTINGS = API["bucket_settings"]
GROUPS = setting_groups()
