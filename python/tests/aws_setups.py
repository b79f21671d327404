"""Generates random `~/.aws` files and environment variables for `test_botocore.py`.

A setup is built in two steps: first its content, as sections and keys, and then one of the many ways to format that
content. Each unusual choice has a name, so that the test can check that it was exercised.
"""

import hashlib
import json
import random

REGIONS = ["us-east-1", "eu-west-1", "eu-south-1", "us-east-2", "us-west-2"] * 2 + [
    *("aws-global", "us-gov-west-1", "cn-north-1", "eusc-de-east-1", "us-iso-east-1", "us-isob-east-1"),
    *("us-isof-south-1", "eu-isoe-west-1", "auto"),
]
SWITCHES = ["true", "true", "true", "True", "TRUE", "false", "yes", ""]
PROFILES = ["work", "Work", "my team", "it's", "a#b", "a]b", "team.prod", "base"]
#: Ways for a profile to obtain keys. Entries are repeated to weight the random choice.
LOGINS = ["keys"] * 3 + ["role"] * 4 + ["process", "web identity", "single sign-on"]

#: A `credential_process` that prints keys whose id is derived from its arguments.
PROGRAM = """#!/bin/sh
id=process$(printf '<%s>' "$@" | cksum | tr ' ' _)
printf '{"Version": 1, "AccessKeyId": "%s", "SecretAccessKey": "secret-of-%s"}' "$id" "$id"
"""
ARGUMENTS = [
    "one",
    '"two words"',
    "'two words'",
    r"two\ words",
    r'"a\"b\c"',
    "# no comment",
    "a;b",
    "$HOME",
    '""',
    "k=v:w",
]


def secret_of(key):
    return f"secret-of-{key}"


class Setup:
    """The files and environment variables generated from one seed.

    `home` is an empty directory, and `agent` is the URL that serves container and EC2 instance credentials.
    """

    def __init__(self, seed, home, agent):
        self.random, self.home, self.agent = random.Random(seed), home, agent
        #: The names of the unusual choices that this setup made.
        self.features = set()
        #: The profile that the program passes as an option, if any.
        self.option = None
        self.variables = {"HOME": str(home), "AWS_EC2_METADATA_SERVICE_ENDPOINT": agent}
        self.files = {}
        self.count = 0
        #: Each file's sections, as (title, keys). A dict value is a nested table under its key.
        self.config, self.credentials = [], []

        self.unused_names = self.random.sample(PROFILES, len(PROFILES))
        self.names = []
        chosen = self.unused_names.pop() if self.chance("named profile", 0.5) else "default"
        self.add_profile(chosen)
        # Add a decoy profile, whose values will show up if it's used by mistake.
        self.add_profile("default" if chosen != "default" else self.unused_names.pop())
        self.add_variables(chosen)
        self.add_files()

        for name, text in self.files.items():
            path = home / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(text.encode())
            path.chmod(0o700)

    def __str__(self):
        texts = [f"--- {name}\n{text}" for name, text in self.files.items() if text != PROGRAM]
        return "\n".join([f"profile={self.option!r}", json.dumps(self.variables, indent=1), *texts])

    def chance(self, feature, probability):
        is_chosen = self.random.random() < probability
        if is_chosen:
            self.features.add(feature)
        return is_chosen

    def unique(self, word):
        self.count += 1
        return f"{word}{self.count}"

    # ---------------------------------------------------------------------------------------------------- content

    def endpoint(self):
        if self.chance("plain HTTP", 0.02):
            return f"http://{self.unique('server')}.test"
        return f"https://{self.unique('server')}.test" + self.random.choice(["", "", "/", ":9000", "/path"])

    def region(self):
        return "fips-us-east-1" if self.chance("FIPS as a region", 0.02) else self.random.choice(REGIONS)

    def arn(self):
        account = "minio:iam::" if self.chance("role of another server", 0.2) else "aws:iam::123456789012"
        return f"arn:{account}:role/{self.unique('role')}"

    def keys(self):
        key = self.unique("key")
        keys = {"aws_access_key_id": key, "aws_secret_access_key": secret_of(key)}
        for name in ["aws_session_token", "aws_security_token"]:
            if self.chance(name, 0.3):
                keys[name] = self.unique("token") + "/+=="
        if self.chance("half of a key pair", 0.03):
            del keys[self.random.choice(["aws_access_key_id", "aws_secret_access_key"])]
        return keys

    def token_file(self):
        name = self.unique("identity")
        self.files[name] = name + self.random.choice(["", "\n"])
        return str(self.home / name)

    def server_settings(self):
        """Returns settings that exist both as profile keys and as environment variables."""
        settings = {}
        for key in ["use_fips_endpoint", "use_dualstack_endpoint", "ignore_configured_endpoint_urls"]:
            if self.chance(key, 0.12):
                settings[key] = self.random.choice(SWITCHES)
        if self.chance("sts_regional_endpoints", 0.2):
            settings["sts_regional_endpoints"] = self.random.choice(["legacy", "legacy", "regional"])
        if self.chance("endpoint_url", 0.2):
            settings["endpoint_url"] = self.endpoint()
        return settings

    def server_keys(self):
        keys = self.server_settings()
        if self.chance("region", 0.8):
            keys["region"] = self.region()
        if self.chance("table for S3", 0.3):
            table = {
                "addressing_style": self.random.choice(["path", "virtual", "auto"]),
                "use_dualstack_endpoint": self.random.choice(SWITCHES),
                "use_accelerate_endpoint": self.random.choice(SWITCHES),
                "region": "nowhere",
            }
            keys["s3"] = dict(self.random.sample(list(table.items()), 2))
            if self.chance("endpoint of the plugin", 0.05):
                keys["s3"]["endpoint_url"] = self.endpoint()
        if self.chance("services", 0.25):
            keys["services"] = name = self.unique(self.random.choice(["own", "our own"]))
            services = self.random.sample(["s3", "sts", "dynamodb"], 2)
            if not self.chance("missing services", 0.05):
                tables = {service: {"endpoint_url": self.endpoint()} for service in services}
                self.config.append((self.title("services", name), tables))
        return keys

    def login(self, kind, name):
        self.features.add(kind)
        if kind == "keys":
            return self.keys()
        if kind == "process":
            self.files["print keys"] = PROGRAM
            program = self.random.choice(['"{}/print keys"', "'{}/print keys'", r"{}/print\ keys"]).format(self.home)
            return {"credential_process": " ".join([program, *self.random.sample(ARGUMENTS, 2)])}
        if kind == "single sign-on":
            return self.single_sign_on()

        keys = {"role_arn": self.arn()}
        for key, value in [
            ("role_session_name", "me@work"),
            ("external_id", "a=b:c/d+e"),
            ("duration_seconds", "1800"),
        ]:
            if self.chance(key, 0.35):
                keys[key] = value
        if kind == "web identity":
            keys["web_identity_token_file"] = self.token_file()
        elif len(self.unused_names) < 2 or self.chance("credential_source", 0.2):
            keys["credential_source"] = self.random.choice(["Environment", "EcsContainer", "Ec2InstanceMetadata"])
        elif self.chance("profile as its own source", 0.15):
            keys.update(self.keys(), source_profile=name)
        elif self.chance("earlier profile as a source", 0.08):
            keys["source_profile"] = self.random.choice(self.names)
        else:
            keys["source_profile"] = self.unused_names.pop()
            self.add_profile(keys["source_profile"])
        return keys

    def single_sign_on(self):
        keys = {"sso_account_id": "123456789012", "sso_role_name": self.unique("role")}
        portal = {"sso_region": "eu-west-1", "sso_start_url": f"https://{self.unique('portal')}.test/start#/"}
        if self.chance("sso-session", 0.6):
            keys["sso_session"] = login = self.unique(self.random.choice(["session", "our session"]))
            self.config.append((self.title("sso-session", login), portal))
        else:
            keys.update(portal)
            login = portal["sso_start_url"]
        token = {"accessToken": self.unique("login"), "expiresAt": "2999-01-01T00:00:00Z"}
        token.update(startUrl=portal["sso_start_url"], region=portal["sso_region"])
        self.files[f".aws/sso/cache/{hashlib.sha1(login.encode()).hexdigest()}.json"] = json.dumps(token)
        return keys

    def add_profile(self, name):
        self.names.append(name)
        config, credentials = self.server_keys(), {}
        logins = 2 if self.chance("two logins", 0.25) else 0 if self.chance("no login", 0.12) else 1
        for kind in self.random.choices(LOGINS, k=logins):
            is_in_credentials = self.random.random() < (0.6 if kind == "keys" else 0.15)
            (credentials if is_in_credentials else config).update(self.login(kind, name))
        if self.chance("server in the file of keys", 0.15):
            credentials.update(self.server_keys())
        if config and self.chance("empty value", 0.1):
            file, key = self.random.choice([config, credentials]), self.random.choice(list(config))
            # Without `sso_region`, botocore could only reach an SSO portal at a store's endpoint, which is unrealistic.
            if key != "sso_region":
                file[key] = ""

        self.config.append((self.title("profile", name), config))
        if self.chance("profile with two titles", 0.12):
            title = "profile   default" if name == "default" else f'profile   "{name}"'
            self.config.append((title, {**self.server_keys(), **self.keys()}))
        if credentials:
            self.credentials.append((name, credentials))
        if self.chance("title that means nothing", 0.2):
            file, title = self.random.choice(
                [(self.config, name.upper() + "S"), (self.config, f" profile {name}"), (self.config, f" {name} ")]
                + [(self.credentials, f"profile {name}"), (self.credentials, f" {name}")]
            )
            file.append((title, {"endpoint_url": self.endpoint(), **self.keys()}))

    def add_variables(self, chosen):
        variables = {f"AWS_{key.upper()}": value for key, value in self.server_settings().items()}
        for name, probability, make in [
            ("AWS_DEFAULT_REGION", 0.25, self.region),
            ("AWS_REGION", 0.1, self.region),
            ("AWS_ENDPOINT_URL_S3", 0.1, self.endpoint),
            ("AWS_ENDPOINT_URL_STS", 0.1, self.endpoint),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", 0.15, self.token_file),
            ("AWS_ROLE_ARN", 0.7, self.arn),
            ("AWS_ROLE_SESSION_NAME", 0.3, lambda: "pod"),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", 0.5, lambda: f"{self.agent}/container"),
        ]:
            if self.chance(name, probability):
                variables[name] = make()
        if self.chance("keys in variables", 0.2):
            variables.update({key.upper(): value for key, value in self.keys().items()})
        if variables and self.chance("empty variable", 0.15):
            variables[self.random.choice(list(variables))] = ""

        if chosen != "default":
            if self.chance("profile as an option", 0.3):
                self.option = chosen
            else:
                variables[self.random.choice(["AWS_PROFILE", "AWS_PROFILE", "AWS_DEFAULT_PROFILE"])] = chosen
            if self.chance("second variable for the profile", 0.05):
                variables.setdefault("AWS_PROFILE", "default")
        self.variables.update(variables)

    def add_files(self):
        for sections in [self.config, self.credentials]:
            if self.chance("[DEFAULT]", 0.1):
                sections.append(("DEFAULT", self.random.choice([self.server_keys, self.keys])()))
        for name, variable, sections in [
            ("config", "AWS_CONFIG_FILE", self.config),
            ("credentials", "AWS_SHARED_CREDENTIALS_FILE", self.credentials),
        ]:
            path = f".aws/{name}"
            if self.chance("file in another place", 0.15):
                path = f"other {name}"
                self.variables[variable] = self.random.choice([str(self.home), "~"] * 4 + ["$HOME"]) + "/" + path
            elif self.chance("file turned off", 0.03):
                self.variables[variable] = ""
            self.files[path] = self.text(sections)
        if self.chance("keys of boto 2", 0.1):
            self.files[".boto"] = self.text([("Credentials", self.keys())])

    # ------------------------------------------------------------------------------------------------- formatting

    def title(self, kind, name):
        if name == "default" and not self.chance("[profile default]", 0.3):
            return name
        if " " not in name and "'" not in name and not self.chance("needless quotes", 0.2):
            return kind + self.random.choice([" ", " ", "  ", "\t"]) + name + self.random.choice(["", "", " "])
        if self.chance("missing quotes", 0.05):
            return f"{kind} {name}"
        escaped = name.replace(" ", r"\ ").replace("'", r"\'")
        return f"{kind} " + self.random.choice([f'"{name}"', escaped if "'" in name else f"'{name}'", escaped])

    def text(self, sections):
        self.random.shuffle(sections)
        if sections and self.chance("repeated section", 0.015):
            sections.append((sections[0][0], self.keys()))
        lines = []
        for title, keys in sections:
            indentation = self.random.choice([" ", "  ", "    ", "\t"]) if self.chance("indented keys", 0.35) else ""
            comment = self.random.choice([" # comment", "; comment"]) if self.chance("text after a title", 0.1) else ""
            lines.append(("  " if self.chance("indented title", 0.03) else "") + f"[{title}]{comment}")
            for key, value in self.random.sample(list(keys.items()), len(keys)):
                lines += self.lines(indentation, key, value)
        if lines and self.chance("stray line", 0.015):
            lines.insert(self.random.randrange(len(lines)), "stray")

        ending = "\r\n" if self.chance("CRLF", 0.2) else "\r" if self.chance("CR", 0.03) else "\n"
        mark = "\ufeff" if self.chance("byte order mark", 0.01) else ""
        return mark + ending.join(lines) + self.random.choice(["", ending])

    def lines(self, indentation, key, value):
        if self.chance("uneven indentation", 0.015):
            indentation = self.random.choice(["", " ", "   "])
        if self.chance("capitals in a key", 0.08):
            key = self.random.choice([key.upper(), key.title()])
        delimiter = self.random.choice(
            [": ", ":", " : "] if self.chance("colon", 0.1) else [" = ", " = ", "=", "\t=  "]
        )
        start = indentation + key + delimiter

        if isinstance(value, dict):
            lines = [start] + [f"{indentation}  {inner} = {text}" for inner, text in value.items()]
        elif self.chance("text after a value", 0.005):
            lines = [f"{start}{value} # comment"]
        elif key.lower() == "credential_process" and self.chance("continued line", 0.4):
            lines = [start + value, f"{indentation}  [more]"]
        else:
            lines = [start + value + self.random.choice(["", "", " "])]

        if self.chance("comment or empty line", 0.15):
            filler = self.random.choice(["", "  ", "# region = nowhere", "; [default]", "      # endpoint_url = none"])
            lines.insert(self.random.randint(0, len(lines)), filler)
        if self.chance("repeated key", 0.002):
            lines.append(f"{indentation}{key.upper()} = other")
        return lines
