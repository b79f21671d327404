"""Installs the release packages using each method in packaging/README.md and docs/start/installation.md.

`./test packages` builds the packages, and puts uv, pipx, npm, Ruby, act and the container engines on PATH.
"""

import email
import functools
import hashlib
import http.server
import json
import os
import re
import shutil
import signal
import subprocess
import tarfile
import tempfile
import threading
import tomllib
import unittest
import zipfile
from pathlib import Path

from markdown_blocks import blocks_tested_by

from checks import PATIENCE, ROOT

PACKAGES = ROOT / "target/packages"
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
ARCHIVE = "leaselock-x86_64-unknown-linux-musl.tar.gz"
ACTION = "OWNER/leaselock"
PAGES = ["start/installation.md", "../packaging/README.md"]


def block_with(text):
    """Returns the pages' code block that contains `text` and is marked as tested here. There must be exactly one."""
    [code] = [block.code for block in blocks_tested_by(__file__, *PAGES) if text in block.code]
    return code


def sha256(path):
    return hashlib.sha256(path.read_bytes()).hexdigest()


class QuietHandler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


class Newcomer(unittest.TestCase):
    """A new user whose home directory is empty except for `packages`, a copy of the release packages."""

    def setUp(self):
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.packages = self.home / "releases" / f"v{VERSION}"
        shutil.copytree(PACKAGES, self.packages)
        (self.home / "packages").symlink_to(self.packages)
        # Never install from a registry, where someone else could have published packages with these names.
        offline = {"UV_OFFLINE": "1", "PIP_NO_INDEX": "1", "npm_config_offline": "true"}
        self.env = {"HOME": str(self.home), "PATH": os.environ["PATH"], **offline}
        # The `local` store ignores HOME, so it would be the real store of the user running the test.
        (self.home / "locks").mkdir()
        self.env["LEASELOCK_STORE"] = (self.home / "locks").as_uri()

    def attempt(self, script):
        options = {"cwd": self.home, "env": self.env, "timeout": PATIENCE, "stdin": subprocess.DEVNULL}
        result = subprocess.run(
            ["bash", "-ec", script], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, **options
        )
        return result.returncode, result.stdout

    def sh(self, script):
        code, output = self.attempt(script)
        self.assertEqual(code, 0, output)
        return output

    def assert_locks(self, script):
        self.assertIn("the lock is mine", self.sh(script).splitlines())

    def assert_command(self, leaselock):
        self.assert_locks(f"{leaselock} run demo -- echo 'the lock is mine'")

    def serve_releases(self):
        handler = functools.partial(QuietHandler, directory=self.packages.parent)
        server = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    def replace_archive(self):
        """Replaces the archive with a valid one that has different bytes, so only a checksum can tell them apart."""
        with tarfile.open(PACKAGES / ARCHIVE) as ours, tarfile.open(self.packages / ARCHIVE, "w:gz") as other:
            for member in ours:
                member.mtime += 1
                other.addfile(member, ours.extractfile(member))


class Libraries(Newcomer):
    def test_python(self):
        self.assert_locks(block_with("uv run"))

    def test_node(self):
        self.assert_locks(block_with("npm install"))

    def test_they_do_not_carry_the_command(self):
        for wheel in (PACKAGES / "python").glob("leaselock-*.whl"):
            self.assertEqual([name for name in zipfile.ZipFile(wheel).namelist() if "/scripts/" in name], [])
        with tarfile.open(PACKAGES / f"node/leaselock-{VERSION}.tgz") as package:
            manifest = json.load(package.extractfile("package/package.json"))
        self.assertNotIn("leaselock-cli", json.dumps(manifest))

    def test_the_addon_has_the_licences_of_its_dependencies(self):
        with tarfile.open(PACKAGES / f"node/leaselock-linux-x64-gnu-{VERSION}.tgz") as package:
            self.assertRegex(package.extractfile("package/LICENSE").read(), rb"\nnapi \d")


class PythonMetadata(unittest.TestCase):
    def dist_infos(self, project):
        """Returns the metadata directory in each of the project's wheels."""
        wheels = list((PACKAGES / "python").glob(f"{project}-*.whl"))
        self.assertTrue(wheels, f"{project} has no wheel")
        return [zipfile.Path(wheel, f"{project}-{VERSION}.dist-info/") for wheel in wheels]

    def assert_link_works(self, link):
        """Links must be absolute, because PyPI displays them outside the repository."""
        self.assertRegex(link, "^https://")
        if file := re.search(r"/blob/[^/]+/([^#]+)", link):
            self.assertTrue((ROOT / file[1]).exists(), link)

    def test_the_wheels_have_the_licences_of_their_dependencies(self):
        name = "LICENSES-OF-DEPENDENCIES"
        for project, dependency in [("leaselock", "pyo3"), ("leaselock_cli", "clap")]:
            for folder in self.dist_infos(project):
                self.assertRegex((folder / "licenses" / name).read_text(), rf"\n{dependency} \d")
                self.assertIn(f"/licenses/{name},sha256=", (folder / "RECORD").read_text())
                metadata = email.message_from_string((folder / "METADATA").read_text())
                self.assertIn(name, metadata.get_all("License-File"))

    def test_the_links_work_on_pypi(self):
        folders = self.dist_infos("leaselock") + self.dist_infos("leaselock_cli")
        texts = [(folder / "METADATA").read_text() for folder in folders]
        with tarfile.open(PACKAGES / f"python/leaselock-{VERSION}.tar.gz") as sdist:
            texts.append(sdist.extractfile(f"leaselock-{VERSION}/PKG-INFO").read().decode())

        for metadata in map(email.message_from_string, texts):
            urls = dict(line.split(", ") for line in metadata.get_all("Project-URL", []))
            self.assertEqual(set(urls), {"Changelog", "Documentation", "Issues", "Source"})
            links = re.findall(r"\]\((.*?)\)", metadata.get_payload())
            if metadata["Name"] == "leaselock":
                self.assertTrue(links, "the description has no links")
            for link in [*urls.values(), *links]:
                self.assert_link_works(link)


class Command(Newcomer):
    def test_uv_tool(self):
        self.assert_locks(block_with("uv tool install"))

    def test_only_uvx_gives_the_job_another_python(self):
        self.sh(block_with("uv tool install"))
        job = "sh -c 'command -v python3'"
        ours = self.sh(job)
        self.assertEqual(self.sh(f".local/bin/leaselock -q run demo -- {job}"), ours)
        uvx = "uvx -q --isolated --no-index --find-links packages/python leaselock-cli"
        self.assertNotEqual(self.sh(f"{uvx} -q run demo -- {job}"), ours)

    def test_pipx(self):
        self.sh("UV_FIND_LINKS=$PWD/packages/python pipx install --backend uv leaselock-cli")
        self.assert_command(".local/bin/leaselock")
        self.assert_command(".local/bin/leaselock-cli")

    def test_npx(self):
        self.assert_command(f"npx --yes file:packages/leaselock-cli-{VERSION}.tgz")

    def test_a_signal_reaches_the_job_through_the_launcher_of_npm(self):
        self.sh("npm install --global --prefix .local ./packages/leaselock-cli-*.tgz")
        job = "trap 'exit 7' TERM; echo started; while sleep 0.1; do :; done"
        command = [self.home / ".local/bin/leaselock", "run", "demo", "--", "sh", "-c", job]
        with subprocess.Popen(command, env=self.env, stdout=subprocess.PIPE) as process:
            self.assertEqual(process.stdout.readline(), b"started\n")
            process.send_signal(signal.SIGTERM)
            self.assertEqual(process.wait(PATIENCE), 7)

    def test_debian_package(self):
        # dpkg looks for /sbin programs that the empty root lacks. This package doesn't need them, hence `bad-path`.
        self.sh("""
            mkdir -p debian/var/lib/dpkg/{info,updates} && touch debian/var/lib/dpkg/status
            dpkg --root=debian --force-not-root,bad-path --log=/dev/null -i packages/leaselock_*_amd64.deb
            cd debian/usr/share
            ls man/man1/leaselock-run.1.gz bash-completion/completions/leaselock
            grep -q '^object_store ' doc/leaselock/LICENSES-OF-DEPENDENCIES
        """)
        self.assert_command("debian/usr/bin/leaselock")

    def test_it_is_static_and_small(self):
        self.sh(f"tar -xzf packages/{ARCHIVE} --strip-components=1")
        self.assertNotIn("INTERP", self.sh("readelf --program-headers leaselock"))
        self.assertLess((self.home / "leaselock").stat().st_size, 15_000_000)

    def test_checksums(self):
        self.assertIn(f"{ARCHIVE}: OK", self.sh("cd packages && sha256sum --check SHA256SUMS"))


class ShellInstaller(Newcomer):
    def install_from_server(self):
        release = f"{self.serve_releases()}/v{VERSION}"
        return self.attempt(f"curl -LsSf {release}/leaselock-installer.sh | LEASELOCK_DOWNLOAD_URL={release} sh")

    def test_from_the_folder(self):
        (self.home / "a blank").symlink_to(self.home)
        self.assert_locks("cd 'a blank'\n" + block_with("leaselock-installer.sh"))

    def test_from_a_server(self):
        code, output = self.install_from_server()
        self.assertEqual(code, 0, output)
        self.assert_command(".local/bin/leaselock")

    def test_it_refuses_another_archive(self):
        self.replace_archive()
        code, output = self.install_from_server()
        self.assertNotEqual(code, 0)
        self.assertIn("checksum mismatch", output)
        self.assertFalse((self.home / ".local/bin/leaselock").exists())


class Homebrew(Newcomer):
    def test_the_formula_has_the_checksum_of_each_archive(self):
        """Checks the formula without installing it, because no package registry has Homebrew itself."""
        self.sh("ruby -c packages/leaselock.rb")
        formula = (PACKAGES / "leaselock.rb").read_text()
        listed = dict(re.findall(rf'url ".*/releases/download/v{VERSION}/(.*)"\s+sha256 "(.*)"', formula))
        self.assertEqual(listed, {path.name: sha256(path) for path in PACKAGES.glob("*.tar.gz")})
        self.assertIn(ARCHIVE, listed)


class Image(Newcomer):
    def setUp(self):
        super().setUp()
        # Configure the engines to keep all state in the test's home directory, and to need neither systemd nor a
        # network. Use runc because, unlike crun, it also works on a host that mixes both cgroup versions.
        storage = f'[storage]\ndriver = "vfs"\ngraphroot = "{self.home}/images"\nrunroot = "{self.home}/run"\n'
        engine = (
            '[containers]\nnetns = "host"\ndefault_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]\n'
            f'[engine]\nruntime = "runc"\ncgroup_manager = "cgroupfs"\nevents_logger = "none"\ntmp_dir = "{self.home}/engine"\n'
        )
        for variable, text in [("CONTAINERS_STORAGE_CONF", storage), ("CONTAINERS_CONF", engine)]:
            (self.home / variable).write_text(text)
            self.env[variable] = str(self.home / variable)
        self.sh(block_with("leaselock-image.tar"))
        (self.home / "locks").chmod(0o777)

    def container(self, arguments):
        return self.sh(f"podman run --rm -v ./locks:/locks -e LEASELOCK_STORE=file:///locks {arguments}")

    def test_it_runs(self):
        self.container("leaselock acquire --ttl 1h --handle /locks/lease.json demo")
        self.assertEqual(len(json.loads(self.container("leaselock show --json demo"))["holders"]), 1)

    def test_another_image_copies_the_command(self):
        """No image registry is reachable, so the user's image contains only a single program."""
        (self.home / "nightly.c").write_text('int puts(const char *); int main() { puts("the lock is mine"); }')
        lines = block_with("COPY --from")
        (self.home / "Containerfile").write_text(f"FROM scratch\nCOPY nightly /app/\nENV PATH=/usr/bin\n{lines}")
        self.sh("musl-gcc -static -o nightly nightly.c && buildah build --pull-never -t nightly .")
        self.assertIn("the lock is mine", self.container("nightly").splitlines())

    def test_it_has_both_processors(self):
        with tarfile.open(PACKAGES / "leaselock-image.tar") as image:
            [entry] = json.load(image.extractfile("index.json"))["manifests"]
            images = json.load(image.extractfile("blobs/" + entry["digest"].replace(":", "/")))["manifests"]
        self.assertEqual(sorted(each["platform"]["architecture"] for each in images), ["amd64", "arm64"])


class Action(Newcomer):
    def workflow(self, **inputs):
        """Runs the page's workflow steps on this host using act, a local runner for GitHub Actions."""
        inputs.setdefault("releases", self.serve_releases())
        uses, *rest = block_with("uses:").splitlines()
        steps = "\n".join([uses, f"  with: {json.dumps(inputs)}", *rest])
        (self.home / "workflow.yml").write_text(
            "on: push\njobs:\n  job:\n    runs-on: host\n    steps:\n" + re.sub("(?m)^", "      ", steps)
        )
        # Copy only the files that the action needs. act would copy the whole directory, including all build output.
        action = self.home / "action"
        for name in ["action.yml", "Cargo.toml", "packaging/action.sh"]:
            (action / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, action / name)
        self.env["ACT_DISABLE_VERSION_CHECK"] = "1"

        # act 0.2.87 can lose the last lines of a failing step, because it closes the step's terminal without draining
        # it (`HostEnvironment.exec`). Work around that by redirecting the action's output to a file.
        log, startup = self.home / "action.log", self.home / "startup.sh"
        log.write_text("")
        startup.write_text(f'[[ -z ${{GITHUB_ACTION_PATH-}} ]] || exec &>>"{log}"\n')
        code, output = self.attempt(
            "act --no-cache-server --container-daemon-socket - -P host=-self-hosted -W workflow.yml "
            f"--local-repository {uses.split()[-1]}={action} --env BASH_ENV={startup}"
        )
        return code, output + log.read_text()

    def assert_refused(self, result, reason):
        code, output = result
        self.assertNotEqual(code, 0)
        self.assertIn(reason, (self.home / "action.log").read_text(), output)
        self.assertNotIn("| the lock is mine", output)

    def test_it_installs_its_own_release(self):
        code, output = self.workflow()
        self.assertEqual(code, 0, output)
        self.assertIn("| the lock is mine", output)

    def test_it_refuses_another_archive(self):
        self.replace_archive()
        self.assert_refused(self.workflow(), "so it was not installed")

    def test_a_pinned_checksum_detects_a_replaced_release(self):
        pinned = sha256(PACKAGES / ARCHIVE)
        self.assertEqual(self.workflow(sha256=pinned)[0], 0)
        self.replace_archive()
        self.sh("cd packages && sha256sum leaselock* >SHA256SUMS")
        self.assert_refused(self.workflow(sha256=pinned), "so it was not installed")

    def test_it_takes_a_checksum_as_github_shows_it(self):
        code, output = self.workflow(sha256=f"sha256:{sha256(PACKAGES / ARCHIVE)}")
        self.assertEqual(code, 0, output)
        self.assert_refused(self.workflow(sha256="sha256:"), "so it was not installed")

    def test_it_refuses_a_version_that_is_no_number(self):
        self.assert_refused(self.workflow(version="latest"), "must be a number such as")

    def test_it_refuses_a_version_that_leads_to_another_folder(self):
        self.assert_refused(self.workflow(version=f"{VERSION}/../v{VERSION}"), "must be a number such as")

    def test_it_names_a_missing_release(self):
        self.assert_refused(self.workflow(version="0.0.1"), f"/v0.0.1/{ARCHIVE}; check that the release exists")

    def test_it_downloads_from_its_own_repository(self):
        # The proxy keeps the request on this host, where it fails.
        self.env["https_proxy"] = self.serve_releases()
        self.assert_refused(self.workflow(releases=""), f"https://github.com/{ACTION}/releases/download/v{VERSION}/")

    def test_the_documents_name_this_version(self):
        pages = [*(ROOT / "docs").rglob("*.md"), *(ROOT / "docs").rglob("*.yml"), ROOT / "packaging/README.md"]
        named = {version for page in pages for version in re.findall(f"{ACTION}@v(.*)", page.read_text())}
        self.assertEqual(named, {VERSION})
