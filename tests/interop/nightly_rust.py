#!/usr/bin/env python3
"""Builds the copy of examples/nightly.rs that the tests deploy. Pipe in Cargo's JSON messages from building the example.

The tests edit a script's text for each release. Compiling that often would take too long, so this one copy reads its
release from the environment, and drops the safeguard that WITHOUT names.
"""

import json
import re
import subprocess
import sys

from checks import LEASELOCK, ROOT, changed

EXAMPLE = ROOT / "examples/nightly.rs"
PUBLISHED = LEASELOCK.parent / "examples/nightly"
ADAPTED = LEASELOCK.parent / "nightly-adapted"
CRATES = {"anyhow", "jiff", "leaselock", "reqwest", "rustls", "serde", "serde_json", "sha2", "tokio"}

STAMPED = "serde_json::to_string(&(BUILD, inputs))"
#: For each safeguard, an expression of the example, and the one that takes its place.
WITHOUT = {
    "fence": (
        "self.claimed.put(json).await?",
        'drop(blocking(self.objects.update("sales/manifest.json", |_| anyhow::Ok(Some(json.clone()))))?)',
    ),
    "check for an older build": ("BUILD > manifest.build", "BUILD != manifest.build"),
    "check for other code": ("sha256(CODE) != manifest.code", "BUILD < manifest.build"),
    "build in the stamp": (STAMPED, "serde_json::to_string(inputs)"),
    "contents in the stamp": (STAMPED, "serde_json::to_string(&(BUILD, inputs.len()))"),
    "look-back": ("self.manifest.seq.saturating_sub(LOOK_BACK)", "self.manifest.seq"),
    "comparison of seq": ("row.seq > old.seq", "!changed.contains_key(&row.id) && row.seq != old.seq"),
    "limit to today": ("(&due..=&today).contains(&night)", "&due <= night"),
    "reload": ("RELOAD > manifest.build", "false"),
}

EDITS = [
    (r"const BUILD: .*", ""),
    (r"const RELOAD: .*", ""),
    (r'include_str!\("nightly.rs"\)', '""'),
    # On a busy host, a pause can outlast the timeout of a request.
    (r"from_secs\(60\)", "from_secs(600)"),
    (r"row\.amount\)", 'row.amount * setting("MODEL"))'),
    # As in the warehouse's schema, this lets a test make one night fail.
    (r"(?=let lines: )", "ensure!(rows.iter().all(|row| row.amount < 1_000_000_000));\n"),
    # The library drops the work of a lost lease at its next await point. There must be none between the probe and the
    # end of the write, so that only the fence is left to stop a paused host.
    (r"(?=self\.manifest\.nights\.insert)", 'blocking(reqwest::get(env::var("API")? + "/publish"))?;\n'),
    (r"self\.claimed\.put\(json\)\.await", "blocking(self.claimed.put(json))"),
]

ADDITIONS = """
fn setting(name: &str) -> i64 {
    env::var(name).unwrap().parse().unwrap()
}

fn is_without(safeguard: &str) -> bool {
    env::var("WITHOUT").unwrap() == safeguard
}

fn blocking<T>(future: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(future))
}
"""


def adapted(text: str) -> str:
    for safeguard, (old, new) in WITHOUT.items():
        text = changed(text, re.escape(old), f'(if is_without("{safeguard}") {{ {new} }} else {{ {old} }})')
    for pattern, replacement in EDITS:
        text = changed(text, pattern, replacement)

    # Leave the constants' names alone in strings, which have them after a space.
    text = re.sub(r'(?<!")(?<!set )(?<!a )\b(BUILD|RELOAD)\b', r'setting("\1")', text)
    text = text.replace("sha256(CODE)", 'sha256(&format!("{:?}", ["BUILD", "RELOAD", "MODEL"].map(setting)))')
    return text + ADDITIONS


def options_of_rustc(messages: list[dict]) -> list[str]:
    """Returns the options that link the libraries that Cargo has just built."""
    options = []
    for message in messages:
        for file in message.get("filenames", []):
            options.append(f"-Ldependency={file.rpartition('/')[0]}")
            if (name := message["target"]["name"]) in CRATES and file.endswith((".rlib", ".rmeta")):
                options.append(f"--extern={name}={file}")
    return options


if __name__ == "__main__":
    options = options_of_rustc([json.loads(line) for line in sys.stdin])
    command = ["rustc", "-", "--edition=2024", "--cap-lints=allow", "-o", ADAPTED, *options]
    subprocess.run(command, input=adapted(EXAMPLE.read_text()), text=True, check=True)
