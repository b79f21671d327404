#!/usr/bin/env python3
"""Prints the site's Python reference, from the docstrings of whichever leaselock package Python imports.

Signatures are parsed from the source files, because the package removes its annotations at runtime.
"""

import ast
import inspect
import re
from pathlib import Path

import leaselock
import leaselock.testing

INTRODUCTION = """\
# Python reference

This page has the docstrings of the package `leaselock`, as `help()` shows them. If you are new to the package,
begin with its [README](../../python/README.md). [Options](options.md) has the details of each keyword argument.

`Seconds` in a signature stands for a number of seconds or a `datetime.timedelta`. Many methods have a twin for
asyncio, whose name ends in `_async`. The twin takes the same arguments, and does not block the event loop.
"""

#: The classes that most readers look for. The rest follow in alphabetical order.
FIRST = ["Store", "Lock", "Guard", "Once"]

#: The classes that users construct directly. Instances of all other classes are returned by methods.
CONSTRUCTED = ["FakeStore", "Polling", "PruneProgress", "Quorum"]

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def statements_in(scope):
    """Yields the statements in a module or class, including those that only type checkers see."""
    for node in scope.body:
        yield from node.body if isinstance(node, ast.If) else [node]


def read_definitions():
    """Returns the package's classes and functions by name."""
    definitions = {}
    for file in sorted(Path(leaselock.__file__).parent.glob("*.py")):
        for node in statements_in(ast.parse(file.read_text())):
            if isinstance(node, (ast.ClassDef, *FUNCTIONS)):
                definitions[node.name] = node
    return definitions


DEFINITIONS = read_definitions()


def bases_of(definition):
    return [DEFINITIONS[name] for name in map(ast.unparse, definition.bases) if name in DEFINITIONS]


def keywords_of(options):
    """Returns the field names of a TypedDict that describes keyword arguments, including inherited fields."""
    own = [field.target.id for field in options.body if isinstance(field, ast.AnnAssign)]
    return [keyword for base in bases_of(options) for keyword in keywords_of(base)] + own


def link_to(title):
    return f"[`{title}`](#{title.lower().replace('.', '')})"


#: Maps the title of each method shown so far to the keyword arguments it takes.
SHOWN_KEYWORDS = {}


def keywords_and_home(title, keywords):
    """Returns the keywords to list, and the title of an earlier method that covers the rest (or None)."""
    homes = [home for home, shown in SHOWN_KEYWORDS.items() if shown <= set(keywords)]
    SHOWN_KEYWORDS[title] = set(keywords)
    if not homes:
        return keywords, None
    home = max(homes, key=lambda home: len(SHOWN_KEYWORDS[home]))
    return [keyword for keyword in keywords if keyword not in SHOWN_KEYWORDS[home]], home


def signature(title, function):
    """Formats a function's signature as Markdown. `title` is a name such as `Store.lock`."""
    name = title.rpartition(".")[2]
    home = None
    arguments = re.sub(r"^(self|cls)(: [^,]+)?(, )?", "", ast.unparse(function.args))
    if unpacked := re.search(r"\*\*\w+: Unpack\[(\w+)\]", arguments):
        keywords, home = keywords_and_home(title, dict.fromkeys(keywords_of(DEFINITIONS[unpacked[1]])))
        parts = [f"{keyword}=…" for keyword in keywords]
        if parts and "*," not in arguments:
            parts.insert(0, "*")
        if home:
            parts.append("**options")
        arguments = arguments.replace(unpacked[0], ", ".join(parts))
    result = "" if function.name == "__init__" else f" -> {ast.unparse(function.returns)}"
    # Show a function that returns a coroutine as `async`, since callers can't tell the difference.
    result, coroutines = re.subn(r"Coroutine\[Any, Any, (.*)\]$", r"\1", result)
    prefix = "async " if coroutines or isinstance(function, ast.AsyncFunctionDef) else ""
    options = f", with the options of {link_to(home)}" if home else ""
    return f"`{prefix}{name}({arguments}){result}`{options}"


def prose(thing):
    """Converts a docstring to Markdown. Examples become text blocks, since the package's own tests run them."""
    paragraphs = []
    for paragraph in (inspect.getdoc(thing) or "").split("\n\n"):
        is_example = paragraph.startswith((">>>", "    "))
        paragraphs.append(f"```text\n{paragraph}\n```" if is_example else paragraph)
    return "\n\n".join(paragraphs)


def members_of(definition):
    """Returns a class's public methods and properties, including those from bases without their own section."""
    members = {}
    for base in bases_of(definition):
        if base.name not in leaselock.__all__:
            members.update(members_of(base))
    for node in definition.body:
        if isinstance(node, FUNCTIONS) and not node.name.startswith("_"):
            members[node.name] = node
    return members


#: Maps each member shown so far, keyed by name and docstring, to the class it's listed under.
SHOWN_MEMBERS = {}


def member_sections(kind, members):
    """Yields links for members already shown under an earlier class, then a section for each remaining member."""
    sections, shared = [], {}
    for member, function in members.items():
        if member.endswith("_async") and member.removesuffix("_async") in members:
            continue
        title, text = f"{kind.__name__}.{member}", prose(getattr(kind, member))
        home = SHOWN_MEMBERS.setdefault((member, text), kind.__name__)
        if home != kind.__name__:
            shared.setdefault(home, []).append(f"`{member}`")
            continue
        if "property" in map(ast.unparse, function.decorator_list):
            form = f"`{member}: {ast.unparse(function.returns)}`"
        else:
            form = signature(title, function)
        if f"{member}_async" in members:
            form += f", and `{member}_async`"
        sections.append(f"### {title}\n\n{form}\n\n{text}")

    for home, names in shared.items():
        yield f"It shares these members with {link_to(home)}: {', '.join(names)}."
    yield from sections


def class_sections(kind):
    name, definition = kind.__name__, DEFINITIONS[kind.__name__]
    yield f"## {name}\n\n{prose(kind)}"
    for node in definition.body:
        if isinstance(node, FUNCTIONS) and node.name == "__init__" and name in CONSTRUCTED:
            yield signature(name, node)
    for base in bases_of(definition):
        if base.name in leaselock.__all__:
            yield f"It also has all members of {link_to(base.name)}."
    yield from member_sections(kind, members_of(definition))


def module_sections(module):
    things = [getattr(module, name) for name in sorted(module.__all__)]
    classes = [thing for thing in things if inspect.isclass(thing)]
    errors = [kind for kind in classes if issubclass(kind, BaseException)]

    yield f"## {module.__name__}\n\n{prose(module)}"
    for function in filter(inspect.isfunction, things):
        name = function.__name__
        yield f"### {module.__name__}.{name}\n\n{signature(name, DEFINITIONS[name])}\n\n{prose(function)}"
    classes.sort(key=lambda kind: FIRST.index(kind.__name__) if kind.__name__ in FIRST else len(FIRST))
    for kind in classes:
        if kind not in errors:
            yield from class_sections(kind)
    if errors:
        yield f"## Exceptions\n\n{prose(leaselock.errors)}"
    for kind in errors:
        yield f"### {kind.__name__}\n\n{prose(kind)}"
        for base in kind.__bases__:
            # The section's introduction already says that they all derive from LeaselockError.
            if base not in (leaselock.LeaselockError, Exception):
                yield f"It is also a `{base.__name__}`."


def main():
    sections = [INTRODUCTION, *module_sections(leaselock), *module_sections(leaselock.testing)]
    print("\n\n".join(section.strip() for section in sections))


if __name__ == "__main__":
    main()
