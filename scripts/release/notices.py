#!/usr/bin/env python3
"""Prints the licence notices of the crates in the released tool, for this machine's platform. Fails if a crate has no notice."""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
NOTICE_FILE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)


def cargo(*arguments: str) -> str:
    command = ["cargo", *arguments, "--locked"]
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout


def linked_crates() -> list[dict[str, Any]]:
    # `cargo metadata` alone would include what the features of the tests add.
    tree = cargo("tree", "--package", "quorlock-cli", "--edges", "normal,no-proc-macro", "--prefix", "none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    packages = json.loads(cargo("metadata", "--format-version", "1"))["packages"]
    return [crate for crate in packages if crate["source"] and (crate["name"], "v" + crate["version"]) in linked]


def notices(crate: dict[str, Any]) -> list[str]:
    folder = Path(crate["manifest_path"]).parent
    files = [file for file in sorted(folder.rglob("*")) if file.is_file() and NOTICE_FILE.match(file.name) and file.suffix != ".rs"]
    if files:
        return [file.read_text(encoding="utf-8", errors="replace").strip() for file in files]
    # Some packages omit their files. The standard text then applies, with the authors of the manifest.
    choices = re.split(" OR |/", crate["license"] or "")
    authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
    if "Apache-2.0" in choices:
        return [f"Copyright {authors}. Used under the Apache License 2.0: see LICENSE-APACHE."]
    if "MIT" in choices:
        terms = (ROOT / "LICENSE-MIT").read_text(encoding="utf-8")
        return [f"Copyright {authors}\n\n" + terms[terms.index("Permission is") :].strip()]
    sys.exit(f"{crate['name']} {crate['version']} has no licence file")


def main() -> None:
    crates_by_notice: dict[str, list[str]] = {}
    for crate in linked_crates():
        for notice in notices(crate):
            crates_by_notice.setdefault(notice, []).append(f"{crate['name']} {crate['version']} ({crate['license']})")
    print("quorlock contains Rust's standard library (MIT OR Apache-2.0; copyright the Rust Project contributors), and these crates.")
    for notice, crates in crates_by_notice.items():
        print("\n" + "=" * 80, *crates, "=" * 80, "", notice, sep="\n")


if __name__ == "__main__":
    main()
