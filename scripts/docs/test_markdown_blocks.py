"""Checks that a page's hidden steps can't be skipped silently."""

import pytest
from markdown_blocks import blocks_of


def page_with(tmp_path, text):
    page = tmp_path / "page.md"
    page.write_text(f"# Title\n\n{text}\n")
    return page


def test_run_comment_is_a_shell_block(tmp_path):
    [block] = blocks_of(page_with(tmp_path, "<!-- run: touch a -->"))
    assert (block.language, block.code) == ("sh", "touch a")


@pytest.mark.parametrize(
    "comment",
    [
        "<!-- run: touch\na -->",
        "<!--\nrun: touch a -->",
        "<!--run: touch a -->",
        "<!-- run touch a -->",
        "<!-- run: -->",
        "<!-- run: touch a --> Text.",
        "Text. <!-- run: touch a -->",
    ],
)
def test_malformed_comment_is_rejected(tmp_path, comment):
    with pytest.raises(SystemExit, match="page.md:3: malformed comment"):
        blocks_of(page_with(tmp_path, comment))
