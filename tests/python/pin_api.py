"""Writes Rust code that compiles only while a release's public items keep their paths and signatures.

Usage: pin_api.py JSON_DIR OUTPUT_DIR

JSON_DIR has rustdoc's JSON for each library crate of the release. `make released-api` runs rustdoc and then this.
The output uses every item as an outside crate may: it calls each function, builds each struct whose fields are all
public, matches each exhaustive enum, implements each trait, and requires each type's trait implementations.
It leaves out hidden items, as rustdoc does, and the pins that earlier releases have in OUTPUT_DIR's siblings.
"""

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# Those of Rust 1.95, which the releases up to 0.4 pin, and of Rust 1.100.
FORMAT_VERSIONS = (57, 61)
STD = {"core", "alloc", "std"}
PRELUDE = {"Box", "Clone", "Copy", "Default", "Eq", "From", "Into", "Option", "Ord", "PartialEq", "PartialOrd"}
PRELUDE |= {"Send", "String", "Sync", "Vec"}
# rustdoc gives the module that defines a foreign item, which is often private. By default an item is looked for in
# the top-level module of the standard library, or in the root of another crate. These are elsewhere.
PUBLIC_MODULES = {
    "std::sync::atomic": "std::sync::atomic",
    "std::sync::mpsc": "std::sync::mpsc",
    "std::os::fd": "std::os::fd",
    "std::os::unix::net": "std::os::unix::net",
    "serde_core::de": "serde::de",
    "serde_core": "serde",
    "axum_core::body": "axum::body",
    "axum_core::extract": "axum::extract",
    "axum_core::response": "axum::response",
    "http": "axum::http",
    "mio::event": "mio::event",
    "mio::net": "mio::net",
    "prometheus_client::metrics::counter": "prometheus_client::metrics::counter",
    "prometheus_client::metrics::gauge": "prometheus_client::metrics::gauge",
    "prometheus_client::metrics::histogram": "prometheus_client::metrics::histogram",
    "prometheus_client::registry": "prometheus_client::registry",
    "rustix::signal": "rustix::process",
    "rustls_pki_types": "rustls::pki_types",
    "tokio_postgres": "postgres",
    "ureq::config": "ureq::config",
}
# Implementations that cannot be named on stable Rust, or that no caller can require.
UNPINNED_TRAITS = {"Drop", "Freeze", "RefUnwindSafe", "StructuralPartialEq", "Unpin", "UnsafeUnpin", "UnwindSafe"}
# Traits with a required method that is hidden. Other crates may call them, but not implement them.
SEALED_TRAITS = {"engine::Engine"}


class UnnameableError(Exception):
    """A signature has a type that other crates cannot name."""


def kind_of(tagged: Json | str) -> tuple[str, Any]:
    """The variant and the contents of one of rustdoc's enums."""
    return (tagged, None) if isinstance(tagged, str) else next(iter(tagged.items()))


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


def is_non_exhaustive(item: Json) -> bool:
    return "non_exhaustive" in item["attrs"]


class Crate:
    """One crate's items, and the public paths that lead to them."""

    def __init__(self, document: Json) -> None:
        if document["format_version"] not in FORMAT_VERSIONS:
            sys.exit(f"rustdoc's JSON has format {document['format_version']}, and this script reads {FORMAT_VERSIONS}")
        self.index: Json = document["index"]
        self.definitions: Json = document["paths"]
        root = self.item(document["root"])
        self.name: str = root["name"]
        self.exports = sorted(self.walk(root, self.name), key=lambda export: (export[0].count("::"), export[0]))
        self.shortest = {number: path for path, number in reversed(self.exports)}

    def item(self, number: int) -> Json:
        item: Json = self.index[str(number)]
        return item

    def walk(self, module: Json, prefix: str) -> Iterator[tuple[str, int]]:
        for item in map(self.item, module["inner"]["module"]["items"]):
            name, number = item["name"], item["id"]
            if reexport := item["inner"].get("use"):
                name, number = reexport["name"], reexport["id"]
                if reexport["is_glob"]:
                    yield from self.walk(self.item(number), prefix)
                    continue
            yield f"{prefix}::{name}", number
            if "module" in self.index.get(str(number), {}).get("inner", {}):
                yield from self.walk(self.item(number), f"{prefix}::{name}")

    def definition(self, number: int) -> str:
        return "::".join(self.definitions.get(str(number), {}).get("path", []))


class Printer:
    """Prints the types of one function or type as Rust."""

    def __init__(self, crate: Crate, public: dict[str, str], own_type: str = "Self") -> None:
        self.crate, self.public, self.own_type = crate, public, own_type

    def name(self, number: int) -> str:
        definition = self.crate.definition(number)
        if path := self.crate.shortest.get(number) or self.public.get(definition):
            return path
        first, *modules = definition.split("::")
        if not modules or first in self.public:
            raise UnnameableError(definition)
        last = modules.pop()
        if first in STD and last in PRELUDE:
            return last
        module = "::".join(["std" if first in STD else first, *modules])
        default = f"std::{modules[0]}" if first in STD else first
        homes = (home for start, home in PUBLIC_MODULES.items() if f"{module}::".startswith(f"{start}::"))
        return f"{next(homes, default)}::{last}"

    def path(self, path: Json) -> str:
        return self.name(path["id"]) + self.arguments(path["args"])

    def arguments(self, arguments: Json | None) -> str:
        if not arguments:
            return ""
        kind, inner = kind_of(arguments)
        if kind == "parenthesized":
            return f"({', '.join(map(self.type, inner['inputs']))}){self.returns(inner['output'])}"
        parts = []
        for kind, argument in map(kind_of, inner["args"]):
            parts.append(self.type(argument) if kind == "type" else argument["expr"] if kind == "const" else argument)
        for constraint in inner["constraints"]:
            kind, binding = kind_of(constraint["binding"])
            demand = f" = {self.type(binding['type'])}" if kind == "equality" else f": {self.bounds(binding)}"
            parts.append(constraint["name"] + demand)
        return angled(parts)

    def returns(self, output: Json | None) -> str:
        return f" -> {self.type(output)}" if output else ""

    def binder(self, parameters: list[Json]) -> str:
        return f"for{angled([parameter['name'] for parameter in parameters])} " if parameters else ""

    def bounds(self, bounds: list[Json]) -> str:
        parts = []
        for kind, bound in map(kind_of, bounds):
            if kind == "trait_bound":
                maybe = "?" if bound["modifier"] == "maybe" else ""
                parts.append(self.binder(bound["generic_params"]) + maybe + self.path(bound["trait"]))
            elif kind == "outlives":
                parts.append(bound)
        return " + ".join(parts)

    def pointee(self, target: Json) -> str:
        text = self.type(target)
        return f"({text})" if text.startswith(("dyn ", "impl ")) and " + " in text else text

    def type(self, described: Json) -> str:
        kind, inner = kind_of(described)
        match kind:
            case "resolved_path":
                return self.path(inner)
            case "generic" | "primitive":
                return str({"Self": self.own_type, "never": "!"}.get(inner, inner))
            case "tuple":
                return f"({', '.join(map(self.type, inner))}{',' if len(inner) == 1 else ''})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                lifetime = f"{inner['lifetime']} " if inner["lifetime"] else ""
                return f"&{lifetime}{'mut ' if inner['is_mutable'] else ''}{self.pointee(inner['type'])}"
            case "raw_pointer":
                return f"*{'mut' if inner['is_mutable'] else 'const'} {self.pointee(inner['type'])}"
            case "dyn_trait":
                traits = [self.binder(one["generic_params"]) + self.path(one["trait"]) for one in inner["traits"]]
                return "dyn " + " + ".join(traits + ([inner["lifetime"]] if inner["lifetime"] else []))
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "function_pointer":
                inputs = ", ".join(self.type(argument) for _, argument in inner["sig"]["inputs"])
                start = self.binder(inner["generic_params"]) + self.qualifiers(inner["header"])
                return f"{start}fn({inputs}){self.returns(inner['sig']['output'])}"
            case "qualified_path":
                owner = self.type(inner["self_type"])
                return f"<{owner} as {self.path(inner['trait'])}>::{inner['name']}"
        raise ValueError(f"unknown kind of type: {kind}")

    def qualifiers(self, header: Json) -> str:
        words = {"async ": header["is_async"], "unsafe ": header["is_unsafe"], 'extern "C" ': header["abi"] != "Rust"}
        return "".join(word for word, applies in words.items() if applies)

    def generics(self, *scopes: Json) -> tuple[list[str], list[str]]:
        """The parameters of nested scopes with their bounds, and their `where` clauses."""
        parameters, clauses = [], []
        for parameter in (parameter for scope in scopes for parameter in scope["params"]):
            name, (kind, inner) = parameter["name"], kind_of(parameter["kind"])
            if kind == "const":
                parameters.append(f"const {name}: {self.type(inner['type'])}")
            elif not inner.get("is_synthetic"):
                bounds = self.bounds(inner["bounds"]) if kind == "type" else " + ".join(inner["outlives"])
                parameters.append(f"{name}: {bounds}" if bounds else name)
        for kind, inner in (kind_of(clause) for scope in scopes for clause in scope["where_predicates"]):
            if kind == "bound_predicate":
                subject = self.binder(inner["generic_params"]) + self.type(inner["type"])
                clauses.append(f"{subject}: {self.bounds(inner['bounds'])}")
            else:
                clauses.append(f"{inner['lifetime']}: {' + '.join(inner['outlives'])}")
        return parameters, clauses


def parameter_names(generics: Json, lifetimes: bool = True) -> list[str]:
    kinds = ((parameter["name"], *kind_of(parameter["kind"])) for parameter in generics["params"])
    return [name for name, kind, inner in kinds if not inner.get("is_synthetic") and (lifetimes or kind != "lifetime")]


def declare(name: str, parameters: list[str], clauses: list[str], arguments: str = "", output: str = "") -> str:
    """The head of a function."""
    ordered = sorted(parameters, key=lambda parameter: not parameter.startswith("'"))
    return f"fn {name}{angled(ordered)}({arguments}){output}" + (f" where {', '.join(clauses)}" if clauses else "")


def with_lifetime(bound: str, lifetime: str) -> str:
    """Names the elided lifetimes of a bound, where Rust elides only those of `Fn` and its relatives."""
    return bound if "Fn" in bound else re.sub(r"&(?!')", f"&{lifetime} ", bound).replace("'_", lifetime)


def expect(type_name: str, value: str) -> str:
    """A statement that requires a value to have a type. Of an `impl Trait`, it requires the bounds."""
    if type_name.startswith("impl ") and type_name.count("impl ") == 1 and "'" not in type_name:
        bounds = with_lifetime(type_name, "'any")
        return f"fn returns<'any>(_: {bounds}) {{}} returns({value});"
    return f"let _ = {value};" if "impl " in type_name or type_name == "!" else f"let _: {type_name} = {value};"


class Pins:
    """Writes the pins of one crate."""

    def __init__(self, crate: Crate, public: dict[str, str]) -> None:
        self.crate, self.public = crate, public
        self.lines: list[str] = []

    def printer(self, own_type: str = "Self") -> Printer:
        return Printer(self.crate, self.public, own_type)

    def add(self, code: str) -> None:
        self.lines.append(f"const _: () = {{ {code} }};")

    def write(self, earlier: str) -> str:
        """The pins that are not among the earlier ones, and so need compiling."""
        self.lines += [f"use {path} as _;" for path in sorted({path for path, _ in self.crate.exports})]
        for number, path in sorted(self.crate.shortest.items(), key=lambda entry: entry[1]):
            if item := self.crate.index.get(str(number)):
                self.item(item, path)
        return "".join(f"{pin}\n" for pin in self.lines if f"\n{pin}\n" not in earlier)

    def item(self, item: Json, path: str) -> None:
        kind, inner = kind_of(item["inner"])
        printer = self.printer()
        if kind == "function":
            self.call(inner, path, printer)
        elif kind in ("constant", "static"):
            self.add(f"fn pin() {{ let _: &{printer.type(inner['type'])} = &{path}; }}")
        elif kind in ("type_alias", "struct", "enum", "trait"):
            own_type = path + angled(parameter_names(inner["generics"]))
            if kind == "trait":
                self.trait(inner, own_type)
                return
            printer = self.printer(own_type)
            if kind == "type_alias":
                # An alias does not declare the bounds that its associated types need.
                target = printer.type(inner["type"])
                body = "" if " as " in target else f"let _: {target} = value;"
            else:
                body = self.struct(item, path, printer) if kind == "struct" else self.enum(item, path, printer)
            if body:
                self.add(f"{declare('pin', *printer.generics(inner['generics']), f'value: {own_type}')} {{ {body} }}")
            self.implementations([self.crate.item(number)["inner"]["impl"] for number in inner.get("impls", [])], path)

    def fields(self, shape: Json | str) -> tuple[list[tuple[str, Json]], bool]:
        """The public fields of a struct or variant, and whether it has no others."""
        kind, inner = kind_of(shape)
        numbers = inner if kind == "tuple" else inner["fields"] if inner else []
        items = [self.crate.item(number) for number in numbers if number is not None]
        is_complete = None not in numbers and not (isinstance(inner, dict) and inner["has_stripped_fields"])
        return [(item["name"], item["inner"]["struct_field"]) for item in items], is_complete

    def literal(self, path: str, fields: list[tuple[str, Json]], printer: Printer) -> str:
        values = ", ".join(f"{name}: {self.value(field, printer)}" for name, field in fields)
        return f"let _ = [&value, &{path} {{ {values} }}];"

    def value(self, described: Json, printer: Printer) -> str:
        try:
            return f"any::<{printer.type(described)}>()"
        except UnnameableError:
            return "any()"

    def struct(self, item: Json, path: str, printer: Printer) -> str:
        fields, is_complete = self.fields(item["inner"]["struct"]["kind"])
        if is_complete and not is_non_exhaustive(item):
            return self.literal(path, fields, printer)
        return " ".join(f"let _ = [&value.{name}, &{self.value(field, printer)}];" for name, field in fields)

    def enum(self, item: Json, path: str, printer: Printer) -> str:
        statements, patterns = [], []
        for variant in map(self.crate.item, item["inner"]["enum"]["variants"]):
            name = f"{path}::{variant['name']}"
            patterns.append(f"{name} {{ .. }}")
            if not is_non_exhaustive(variant):
                statements.append(self.literal(name, self.fields(variant["inner"]["variant"]["kind"])[0], printer))
        patterns += ["_"] if is_non_exhaustive(item) or item["inner"]["enum"]["has_stripped_variants"] else []
        arms = f"{' | '.join(patterns)} => {{}}" if patterns else ""
        return "\n    ".join([*statements, f"match value {{ {arms} }}"])

    def call(self, function: Json, path: str, printer: Printer, *outer: Json, more: str | None = None) -> None:
        parameters, clauses = printer.generics(*outer, function["generics"])
        declared, values = [], []
        for position, (_, argument) in enumerate(function["sig"]["inputs"]):
            value = self.value(argument, printer)
            if "impl " in value:
                value = f"argument{position}"
                declared.append(f"{value}: " + with_lifetime(printer.type(argument), "'any"))
            values.append(value)
        given = parameter_names(function["generics"], lifetimes=False)
        call = f"{path}{'::' if given else ''}{angled(given)}({', '.join(values)})"
        header = function["header"]
        call += ".await" if header["is_async"] else ""
        call = f"unsafe {{ {call} }}" if header["is_unsafe"] else call
        try:
            body = expect(printer.type(function["sig"]["output"] or {"tuple": []}), call)
        except UnnameableError:
            body = f"let _ = {call};"
        parameters += ([more] if more else []) + (["'any"] if declared else [])
        head = declare("pin", parameters, clauses, ", ".join(declared))
        self.add(f"{'async ' if header['is_async'] else ''}{head} {{ {body} }}")

    def implementations(self, implementations: list[Json], path: str) -> None:
        traits: dict[tuple[str, str], list[str]] = {}
        for block in implementations:
            # rustdoc omits the type's own bounds from the automatic implementations of a generic type.
            is_incomplete = block["is_synthetic"] and parameter_names(block["generics"], lifetimes=False)
            if block["blanket_impl"] or block["is_negative"] or is_incomplete:
                continue
            try:
                own_type = self.printer().type(block["for"])
                printer = self.printer(own_type)
                if not block["trait"]:
                    self.members(block, printer)
                elif (name := block["trait"]["path"].split("::")[-1]) not in UNPINNED_TRAITS:
                    if name == "Deserialize" and not block["for"]["resolved_path"]["args"]:
                        head, trait = "fn pin()", "serde::de::DeserializeOwned"
                    else:
                        head, trait = declare("pin", *printer.generics(block["generics"])), printer.path(block["trait"])
                    # A bound can name only what is declared, and its own function declares nothing.
                    if "'" not in trait and head == "fn pin()" or not block["trait"]["args"]:
                        traits.setdefault((head, own_type), []).append(with_lifetime(trait, "'static"))
            except UnnameableError as error:
                print(f"{path}: an implementation is left out, because {error} is not public", file=sys.stderr)
        for (head, own_type), names in traits.items():
            self.add(f"fn has<T: ?Sized + {' + '.join(names)}>() {{}} {head} {{ has::<{own_type}>(); }}")

    def members(self, block: Json, printer: Printer) -> None:
        for member in map(self.crate.item, block["items"]):
            kind, inner = kind_of(member["inner"])
            path = f"<{printer.own_type}>::{member['name']}"
            if kind == "function":
                self.call(inner, path, printer, block["generics"])
            else:
                head = declare("pin", *printer.generics(block["generics"]))
                self.add(f"{head} {{ let _: {printer.type(inner['type'])} = {path}; }}")

    def trait(self, trait: Json, path: str) -> None:
        """Calls each method, and implements the trait with only the items that it required."""
        printer, required = self.printer(), []
        for member in map(self.crate.item, trait["items"]):
            name, (kind, inner) = member["name"], kind_of(member["inner"])
            if kind == "function":
                caller = self.printer("This")
                self.call(inner, f"<This as {path}>::{name}", caller, trait["generics"], more=f"This: {path}")
                if not inner["has_body"]:
                    inputs = ((label, printer.type(argument)) for label, argument in inner["sig"]["inputs"])
                    arguments = ", ".join(f"{'self' if label == 'self' else '_'}: {text}" for label, text in inputs)
                    output = printer.returns(inner["sig"]["output"])
                    head = declare(name, *printer.generics(inner["generics"]), arguments, output)
                    values = ", ".join("any()" for _ in inner["sig"]["inputs"])
                    body = f"<This as {path}>::{name}({values})" if "impl " in output else "any()"
                    required.append(f"{printer.qualifiers(inner['header'])}{head} {{ {body} }}")
            elif kind == "assoc_type":
                required.append(f"type {name} = <This as {path}>::{name};")
            elif inner["value"] is None:
                required.append(f"const {name}: {printer.type(inner['type'])} = panic!();")
        parameters, clauses = printer.generics(trait["generics"])
        parameters.append(f"This: {path}")
        clauses += [f"Self: {printer.bounds(trait['bounds'])}"] if trait["bounds"] else []
        head = f"{'unsafe ' if trait['is_unsafe'] else ''}impl{angled(parameters)} {path} for Outside<This>"
        head += f" where {', '.join(clauses)}" if clauses else ""
        if path not in SEALED_TRAITS:
            self.add("\n    ".join([f"struct Outside<T>(T); {head} {{", *required, "}"]))
        if trait["is_dyn_compatible"] and not any(line.startswith("type ") for line in required):
            self.add(declare("pin", *printer.generics(trait["generics"]), f"_: &dyn {path}") + " {}")


def release_number(directory: Path) -> list[int]:
    """Of a directory such as v0_2."""
    return [int(part) for part in directory.name.removeprefix("v").split("_")]


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    source, output = map(Path, sys.argv[1:])
    files = sorted(source.glob("*.json"))
    if not files:
        sys.exit(f"{source} has no JSON from rustdoc; run `make released-api`")
    crates = [Crate(json.loads(file.read_text())) for file in files]
    # From an item's definition to its public path. A crate's name leads to itself.
    public = {crate.name: crate.name for crate in crates}
    for crate in crates:
        own = (number for number in crate.shortest if str(number) in crate.index)
        public |= {crate.definition(number): crate.shortest[number] for number in own}
    output.mkdir(parents=True, exist_ok=True)
    notice = "//! Generated by `make released-api`; do not edit."
    releases = (other for other in output.parent.glob("v*_*/") if release_number(other) < release_number(output))
    earlier = "".join(file.read_text() for release in releases for file in release.glob("*.rs"))
    modules = ""
    for crate in crates:
        if pins := Pins(crate, public).write(earlier):
            (output / f"{crate.name}.rs").write_text(f"{notice}\n\nuse crate::any;\n{pins}")
            modules += f"mod {crate.name};\n"
    (output / "mod.rs").write_text(f"{notice}\n\n{modules}")


if __name__ == "__main__":
    main()
