#!/usr/bin/env python3
"""Measures what the Rust library adds to a user's release build after each edit, and the CPU time of a payment.

    benches/user_build.py [CHECKOUT]

Creates a crate in `target/user-build` that depends on CHECKOUT, with one short program per tool. To compare two
versions, run the script once for each. The first run also builds the dependencies, which takes minutes but isn't
counted.
"""

import argparse
import resource
import shutil
import subprocess
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent
CRATE = REPOSITORY / "target" / "user-build"
PAYMENTS = 20_000

MANIFEST = """
[workspace]

[package]
name = "user"
edition = "2024"

[dependencies]
leaselock = {{ path = "{checkout}", features = ["aws-base", "azure-base", "gcp-base", "ring", "schedule"] }}
tokio = {{ version = "1", features = ["macros", "rt"] }}

# Only the crates in which a payment spends its time are optimised, which makes the first run much shorter.
[profile.release.package]
"*".opt-level = 0
leaselock.opt-level = 3
leaselock-io.opt-level = 3
leaselock-proto.opt-level = 3
serde_json.opt-level = 3
tokio.opt-level = 3
"""

PROGRAM = """
#[tokio::main(flavor = "current_thread")]
async fn main() -> leaselock::Result<()> {{
    let store = leaselock::open("memory:///").await?;
    {work}
    store.shutdown().await;
    Ok(())
}}
"""

WORK = {
    "payment": f"""for number in 0..{PAYMENTS} {{
        store.once(format!("pay/{{number}}")).run(async |_| Ok::<_, leaselock::Error>(number)).await?;
    }}""",
    "lock": """store.lock("a").with(async |_| Ok::<_, leaselock::Error>(())).await?;""",
    "fence": """let guard = store.lock("a").acquire().await?;
    guard.fence(&store.objects()).claim("table").await?.put("[]").await?;
    guard.release().await?;""",
    "each": """store.each("a").run(["b"], async |_, _| Ok::<_, leaselock::Error>(())).await?;""",
    "leader": """store.election("a").lead(async |_| Ok::<_, leaselock::Error>(())).await?;""",
}


def processor_time(*command):
    """Runs `command`, and returns the CPU seconds used by it and its children."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, cwd=CRATE, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (after.ru_utime + after.ru_stime) - (before.ru_utime + before.ru_stime)


def build(*target):
    return processor_time("cargo", "build", "--quiet", "--release", "--target-dir", "target", *target)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkout", nargs="?", type=Path, default=REPOSITORY)
    checkout = parser.parse_args().checkout.resolve()

    (CRATE / "src" / "bin").mkdir(parents=True, exist_ok=True)
    (CRATE / "Cargo.toml").write_text(MANIFEST.format(checkout=checkout))
    shutil.copy(checkout / "Cargo.lock", CRATE)
    # Build an empty library first, to compile all the dependencies.
    (CRATE / "src" / "lib.rs").write_text("")
    build("--lib")

    for name, work in WORK.items():
        (CRATE / "src" / "bin" / f"{name}.rs").write_text(PROGRAM.format(work=work))
        print(f"compiling and linking {name:8}{build('--bin', name):6.1f} s", flush=True)

    seconds = min(processor_time(CRATE / "target" / "release" / "payment") for _ in range(3))
    print(f"a payment on memory:///       {seconds / PAYMENTS * 1e6:6.1f} µs")


if __name__ == "__main__":
    main()
