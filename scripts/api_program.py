"""Writes a program that pins the types in a release's public API, one item a line.

    python3 scripts/api_program.py SOURCE > program.rs

SOURCE is the release's source. The items come from rustdoc's JSON, once for each feature. Hidden items are left out.
A line that the release itself does not compile is left out and reported.

cargo-semver-checks compares no types. What it does compare is left to it: paths, the sets of fields and variants, and the automatic
and derived traits of types without parameters.
"""

import json
import os
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = Any

NO_PROMISE = {"default", "cli"}
UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "UnsafeUnpin", "TrivialClone", "Drop"}
DERIVED_TRAITS = {"Clone", "Copy", "Debug", "Eq", "Hash", "Ord", "PartialEq", "PartialOrd"}
# Rustdoc knows where other crates define an item, not where they export it.
EXPORTS = {
    "fred::types::config::Config": "quorlock::fred::types::config::Config",
    "futures_core::future::BoxFuture": "futures_util::future::BoxFuture",
    "futures_core::stream::Stream": "futures_util::Stream",
    "rustls::error::Error": "rustls::Error",
    "serde_core::de::Deserialize": "serde::Deserialize",
    "serde_core::ser::Serialize": "serde::Serialize",
    "tokio::time::instant::Instant": "tokio::time::Instant",
    "tokio_util::sync::cancellation_token::CancellationToken": "tokio_util::sync::CancellationToken",
}


class Api:
    """The public items of one build."""

    def __init__(self, crate: Json) -> None:
        self.index: Json = crate["index"]
        self.paths: Json = crate["paths"]
        self.public: dict[int, list[str]] = {}
        self.own_type = "Self"
        self.walk(self.item(crate["root"]), "quorlock")

    def item(self, number: int) -> Json:
        return self.index[str(number)]

    def walk(self, module: Json, path: str) -> None:
        for item in map(self.item, module["inner"]["module"]["items"]):
            use = item["inner"].get("use")
            number, name = (use["id"], use["name"]) if use else (item["id"], item["name"])
            if path == "quorlock" and name == "docs":
                continue
            self.public.setdefault(number, []).append(f"{path}::{name}")
            if str(number) in self.index and "module" in self.item(number)["inner"]:
                self.walk(self.item(number), f"{path}::{name}")

    def path(self, path: Json, more: tuple[str, ...] = ()) -> str:
        if path["id"] in self.public:
            name = self.public[path["id"]][0]
        else:
            parts = self.paths[str(path["id"])]["path"] if str(path["id"]) in self.paths else [path["path"]]
            if parts[0] in ("alloc", "core", "std"):
                parts = ["std", parts[1], parts[-1]]
            name = EXPORTS.get("::".join(parts), "::".join(parts)).replace("sqlx_core", "sqlx")
        args = path["args"] or {}
        if call := args.get("parenthesized"):
            return f"{name}({', '.join(map(self.type, call['inputs']))}){self.returns(call['output'])}"
        angle = args.get("angle_bracketed", {"args": [], "constraints": []})
        words = [arg.get("lifetime") or self.type(arg["type"]) for arg in angle["args"]]
        for constraint in angle["constraints"]:
            binding = constraint["binding"]
            if "equality" in binding:
                words.append(f"{constraint['name']} = {self.type(binding['equality']['type'])}")
            else:
                words.append(f"{constraint['name']}: {self.bounds(binding['constraint'])}")
        return name + angled([*words, *more])

    def type(self, of: Json) -> str:
        ((kind, inner),) = of.items()
        match kind:
            case "resolved_path":
                return self.path(inner)
            case "generic" | "primitive":
                return self.own_type if inner == "Self" else str(inner)
            case "borrowed_ref":
                lifetime = f"{inner['lifetime']} " if inner["lifetime"] else ""
                return f"&{lifetime}{'mut ' * inner['is_mutable']}{self.type(inner['type'])}"
            case "tuple":
                return f"({', '.join(map(self.type, inner))}{',' * (len(inner) == 1)})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                traits = [self.path(each["trait"]) for each in inner["traits"]]
                return f"(dyn {' + '.join(filter(None, [*traits, inner['lifetime']]))})"
            case "qualified_path":
                return f"<{self.type(inner['self_type'])} as {self.path(inner['trait'])}>::{inner['name']}"
        raise ValueError(f"a type of the kind {kind}")

    def bounds(self, bounds: Json) -> str:
        def one(bound: Json) -> str:
            if "use" in bound:
                return f"use<{', '.join(next(iter(each.values())) for each in bound['use'])}>"
            if trait := bound.get("trait_bound"):
                return ("?" if trait["modifier"] == "maybe" else "") + self.path(trait["trait"])
            return str(bound["outlives"])

        return " + ".join(map(one, bounds))

    def returns(self, output: Json) -> str:
        return f" -> {self.type(output)}" if output else ""

    def generics(self, *all_generics: Json) -> tuple[list[str], list[str]]:
        """Returns the names of the parameters, and their bounds."""
        names, clauses = [], []
        for generics in all_generics:
            for param in generics["params"]:
                kind = param["kind"].get("type", {})
                if not kind.get("is_synthetic"):
                    names.append(param["name"])
                    if kind.get("bounds"):
                        clauses.append(f"{param['name']}: {self.bounds(kind['bounds'])}")
            for clause in generics["where_predicates"]:
                bound = clause["bound_predicate"]
                clauses.append(f"{self.type(bound['type'])}: {self.bounds(bound['bounds'])}")
        return sorted(names, key=lambda name: name[0] != "'"), clauses

    def lines(self) -> Iterator[str]:
        for number, paths in sorted(self.public.items(), key=lambda entry: entry[1]):
            # cargo-semver-checks sees neither the items of other crates nor aliases.
            if str(number) not in self.index or "type_alias" in self.item(number)["inner"]:
                yield from (f"use {path};" for path in paths)
                continue
            item, path = self.item(number), paths[0]
            ((kind, inner),) = item["inner"].items()
            self.own_type = path
            match kind:
                case "function":
                    yield from self.call(path, inner)
                case "constant":
                    yield f"const _: {self.type(inner['type'])} = {path};"
                case "struct":
                    yield from self.fields(path, inner["kind"])
                case "enum":
                    for variant in map(self.item, inner["variants"]):
                        yield from self.fields(f"{path}::{variant['name']}", variant["inner"]["variant"]["kind"])
                case "trait":
                    yield from self.implement(path, inner)
            if kind in ("struct", "enum"):
                for block in map(self.item, inner["impls"]):
                    if inner["generics"]["params"] or not is_built_in(block):
                        yield from self.impl(block["inner"]["impl"])

    def call(self, path: str, function: Json, *outer: Json) -> Iterator[str]:
        names, clauses = self.generics(*outer, function["generics"])
        types = [self.type(each) for _, each in function["sig"]["inputs"]]
        output = self.returns(function["sig"]["output"])
        # Without `self`, the compiler cannot tell which argument a result borrows from.
        if types and function["sig"]["inputs"][0][0] == "self" and types[0][0] == "&" and types[0][:2] != "&'":
            names, types[0] = ["'s", *names], "&'s " + types[0][1:]
            output = "&'s ".join(output.replace("&'", "\0").split("&")).replace("\0", "&'").replace("'_", "'s")
        called = f"{path}({', '.join(f'a{number}' for number in range(len(types)))})"
        is_async, is_const = function["header"]["is_async"], function["header"]["is_const"]
        head = f"{'const ' * is_const}{'async ' * is_async}fn f{angled(names)}({parameters(types)})"
        yield f"{head}{output}{where(clauses)} {{ {called}{'.await' * is_async} }}"
        if is_async or "Future<" in output:
            sendable = [f"{each} + Send + Sync" if each.startswith("impl ") else each for each in types]
            clauses += [f"{name}: Send + Sync" for name in names if name[0] != "'"]
            clauses += [f"{bound.split(':')[0]}::Output: Send" for bound in clauses if ": std::future::Future" in bound]
            for marker in ("Send", "Sync"):
                yield f"fn f{angled(names)}({parameters(sendable)}){where(clauses)} {{ let _: &dyn {marker} = &{called}; }}"

    def fields(self, path: str, shape: Json) -> Iterator[str]:
        """Reads each field of a struct or a variant. The second reference keeps `Deref` from hiding another type."""
        ((_, inner),) = ({shape: []} if isinstance(shape, str) else shape).items()
        numbers = inner["fields"] if isinstance(inner, dict) else inner
        for field in (self.item(number) for number in numbers if number is not None):
            name, of = field["name"], self.type(field["inner"]["struct_field"])
            yield f"fn f(x: &{self.own_type}) {{ if let {path} {{ {name}: a, .. }} = x {{ let _: &&{of} = &a; }} }}"

    def implement(self, path: str, trait: Json) -> Iterator[str]:
        """Implements a trait with the methods that it requires, and once more for each method that it provides."""
        self.own_type = "Self"
        methods: dict[bool, list[str]] = {False: [], True: []}
        for method in map(self.item, trait["items"]):
            function = method["inner"]["function"]
            inputs = ", ".join(f"{name}: {self.type(of)}" for name, of in function["sig"]["inputs"])
            text = f"fn {method['name']}({inputs}){self.returns(function['sig']['output'])} {{ unreachable!() }}"
            methods[function["has_body"]].append(text)
        for more in [[], *([method] for method in methods[True])]:
            yield f"#[derive(Debug)] struct S; impl {path} for S {{ {' '.join(methods[False] + more)} }}"

    def impl(self, block: Json) -> Iterator[str]:
        if block["blanket_impl"] or block["is_negative"]:
            return
        self.own_type = self.type(block["for"])
        items = [self.item(number) for number in block["items"] if str(number) in self.index]
        if not block["trait"]:
            for item in items:
                path = f"<{self.own_type}>::{item['name']}"
                if constant := item["inner"].get("assoc_const"):
                    yield f"const _: {self.type(constant['type'])} = {path};"
                else:
                    yield from self.call(path, item["inner"]["function"], block["generics"])
        elif block["trait"]["path"].split("::")[-1] not in UNSTABLE_TRAITS:
            chosen = [item for item in items if "assoc_type" in item["inner"]]
            types = tuple(f"{item['name']} = {self.type(item['inner']['assoc_type']['type'])}" for item in chosen)
            bound = f"{self.own_type}: {self.path(block['trait'], types)}".replace("'_", "'static")
            names, clauses = self.generics(block["generics"])
            demand = f"fn f{angled(names)}(){where([*clauses, bound])} {{}}"
            # The compiler checks a bound with parameters only where the function is used.
            use = f" fn g{angled(names)}(){where(clauses)} {{ f::{angled(names)}() }}"
            yield demand + use * bool(names)


def is_built_in(block: Json) -> bool:
    impl = block["inner"]["impl"]
    return bool(impl["is_synthetic"] or "automatically_derived" in block["attrs"] and impl["trait"]["path"] in DERIVED_TRAITS)


def angled(words: list[str]) -> str:
    return f"<{', '.join(words)}>" if words else ""


def where(clauses: list[str]) -> str:
    return f" where {', '.join(clauses)}" if clauses else ""


def parameters(types: list[str]) -> str:
    return ", ".join(f"a{number}: {of}" for number, of in enumerate(types))


def read(source: Path, feature: str) -> list[str]:
    rustdoc = ["cargo", "rustdoc", "--quiet", "--locked", "--lib", "--features", feature]
    options = ["--", "-Zunstable-options", "--output-format=json", "--cap-lints=allow"]
    subprocess.run(rustdoc + options, cwd=source, env=os.environ | {"RUSTC_BOOTSTRAP": "quorlock"}, check=True)
    target = source / os.environ.get("CARGO_TARGET_DIR", "target")
    return list(dict.fromkeys(Api(json.loads((target / "doc/quorlock.json").read_text())).lines()))


def refused(source: Path, lines: list[str]) -> dict[str, str]:
    """Returns lines that the release does not compile, with the reasons."""
    example = source / "examples/api_program.rs"
    example.write_text("\n".join(["#![allow(warnings, missing_docs)] fn main() {}", *lines]))
    check = ["cargo", "check", "--quiet", "--locked", "--message-format=short", "--example", example.stem]
    checked = subprocess.run([*check, "--all-features"], cwd=source, capture_output=True, text=True, check=False)
    example.unlink()
    errors = [line.split(":", 3) for line in checked.stderr.splitlines() if line.startswith("examples/") and ": error" in line]
    if checked.returncode != 0 and not errors:
        sys.exit(checked.stderr)
    return {lines[int(number) - 2]: reason for _, number, _, reason in errors}


def main() -> None:
    source = Path(sys.argv[1])
    features = tomllib.loads((source / "Cargo.toml").read_text())["features"]
    plain = read(source, "")
    lines = [f"const _: () = {{ {line} }};" for line in plain]
    for feature in sorted(set(features) - NO_PROMISE):
        # The items of a feature that this one turns on are recorded under their own feature.
        implied = ",".join(name for name in features[feature] if name in features)
        inherited = read(source, implied) if implied else plain
        own = [line for line in read(source, feature) if line not in inherited]
        lines += [f'#[cfg(feature = "{feature}")] const _: () = {{ {line} }};' for line in own]
    while errors := refused(source, lines):
        for line, reason in errors.items():
            # Most futures are not `Sync`.
            if "&dyn Sync" not in line:
                print(f"left out:{reason}\n  {line}", file=sys.stderr)
        lines = [line for line in lines if line not in errors]
    print(*lines, sep="\n")


if __name__ == "__main__":
    main()
