"""Tests that secrets are fully masked in every encoding that a step may print."""

import base64
import json
import shlex
import subprocess
import urllib.parse
from collections.abc import Callable, Sequence
from xml.sax.saxutils import escape

import pytest
from ahocorasick_rs import AhoCorasick
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie.actions.runner.steps.conditions import decide_step
from coterie.cli.render.terminal_text import flatten_line, strip_control_sequences
from coterie.formats import masker as masks
from coterie.formats.artifact_file import check_artifact_name
from coterie.formats.masker import COMPARED_CHARS_MAX, Masker
from coterie.formats.secret_encodings import iter_encodings
from coterie_protocols.errors import UserError

SECRET = "p&+q\"'s/<ü\\>=%?é k"


@pytest.mark.parametrize(
    ("value", "printed"),
    [
        ('say "hi"', r"say \"hi\""),
        ("it's", "it''s"),
        ("it's", "it'\\''s"),
        ("it's", "it'\"'\"'s"),
        ('a"b$c`d', r"a\"b\$c\`d"),
        ("a/b", r"a\/b"),
        ("<a b='\"'>", "&lt;a b='\"'&gt;"),
        ("<é'\">", "&lt;&#233;'&quot;&gt;"),
        ("<'\">", "&lt;&#39;&#34;&gt;"),
        ("pass%25word%3A", "pass%word%3A"),
        ("pass%25word%3A", "pass%word:"),
        ("tab\tend", r"tab\tend"),
        ("ünicode", r"\u00fcnicode"),
        ("a<b>&c", r"a\u003cb\u003e\u0026c"),
        ("a/b c=d", "a%2Fb%20c%3Dd"),
        ("a/b c=d", "a%2fb%20c%3dd"),
        ("a/b c=d", "a%2Fb+c%3Dd"),
        ("a/b c=d", "a/b%20c%3Dd"),
        ("it's (me)", "it's%20(me)"),
        ("p@ss/ü;", "p@ss/%C3%BC;"),
        ("a\nü", "a\\n\\xc3\\xbc"),
        ("a\nü", "a\\n\\xfc"),
        ("<a b='c'>", "&lt;a b=&apos;c&apos;&gt;"),
        ("<a b='c'>", "&lt;a b=&#x27;c&#x27;&gt;"),
        ('"longer than 8"', "longer than 8"),
        ("a b$c\"d'e~f,g", "a\\ b\\$c\\\"d\\'e~f\\,g"),
        ('say "hi"', r"say \\\"hi\\\""),
        ("sécret", "73c3a963726574"),
        ("sécret", "73C3A963726574"),
        ("secretpart1&secretpart2&secretpart3", "secretpart1&secretpart2&"),
        ("secretpart1&secretpart2&secretpart3", "secretpart3"),
        ("secretpart1&+secretpart2&secretpart3", "secretpart1&+"),
        ("secretpart1&+secretpart2&secretpart3", "ecretpart2&secretpart3"),
        ("  blanks around ", "blanks around"),
        ("line one\nline two", "line one"),
        ("line one\r\nline two", "line two"),
    ],
)
def test_masks_encoded_forms(value: str, printed: str) -> None:
    assert Masker([value]).mask(f"({printed})") == "(***)"


def trace_with_set_x(value: str) -> str:
    script = 'set -x; : "$1"'
    process = subprocess.run(["/bin/bash", "-c", script, "-", value], capture_output=True, text=True, check=True)
    return process.stderr.removeprefix("+ : ").removesuffix("\n")


ENCODERS: dict[str, Callable[[str], str]] = {
    "plain": str,
    "json": json.dumps,
    "json of js": lambda value: json.dumps(value, ensure_ascii=False),
    "url": lambda value: urllib.parse.quote(value, safe=""),
    "form": urllib.parse.quote_plus,
    "url of python": urllib.parse.quote,
    "repr": repr,
    "repr of bytes": lambda value: repr(value.encode()),
    "xml": lambda value: escape(value, {'"': "&quot;", "'": "&apos;"}),
    "sh": shlex.quote,
}
LETTERS = st.text(
    st.characters(exclude_categories=["Cs", "Cc", "Zl", "Zp", "Zs"], exclude_characters="*"), min_size=6, max_size=40
)


@given(
    LETTERS, st.sampled_from(sorted(ENCODERS)), st.text("0123456789 ", max_size=9), st.text("0123456789 ", max_size=9)
)
def test_masks_output_of_common_encoders(secret: str, encoder: str, before: str, after: str) -> None:
    masked = Masker([secret]).mask(f"{before}{ENCODERS[encoder](secret)}{after}")
    remainder = masked.replace("***", "").strip("0123456789 b\"'")
    assert remainder == "" or encoder == "sh", (masked, ENCODERS[encoder](secret))
    assert secret not in masked


@given(st.binary(max_size=7), LETTERS, st.binary(max_size=7), st.booleans())
def test_base64_with_surrounding_text_leaks_no_secret_bits(
    before: bytes, secret: str, after: bytes, for_urls: bool
) -> None:
    encode = base64.urlsafe_b64encode if for_urls else base64.b64encode
    text = encode(before + secret.encode() + after).decode()
    masked = Masker([secret]).mask(text)
    head, stars, tail = masked.partition("***")
    assert stars
    # Each character encodes six bits, and no unmasked character may overlap the secret.
    assert len(head) * 6 <= len(before) * 8
    assert len(tail.rstrip("=")) * 6 <= len(after) * 8 + 5


def test_masks_wrapped_base64() -> None:
    key = "\n".join(f"{number:064x}" for number in range(1000, 1030))
    masker = Masker([key])
    for command in (["base64"], ["base64", "-w", "64"]):
        printed = subprocess.run(command, input=key + "\n", capture_output=True, text=True, check=True).stdout
        masked = [masker.mask(line) for line in printed.splitlines()]
        assert masked[:-1] == ["***"] * (len(masked) - 1)
        assert len(masked[-1].replace("***", "")) < 8


@pytest.mark.parametrize("repeats", [10, 17, 100])
def test_the_runner_does_not_shorten_a_secret_before_masking_it(repeats: int) -> None:
    secret = "s3cr/t" * repeats + "!"
    with pytest.raises(UserError) as error:
        check_artifact_name(secret)
    skipped = decide_step("always() && env.KEY == ''", {"env": {"KEY": secret}}, {"always": lambda: True})
    assert "env.KEY is " in skipped.reason
    assert "s3cr" not in Masker([secret]).mask(f"{error.value.message} {skipped.reason}")


def test_masks_set_x_output() -> None:
    for secret in ("it's mine", "a b&c", 'say "x"'):
        masked = Masker([secret]).mask(trace_with_set_x(secret))
        assert masked.replace("'", "") == "***"


TINY = st.text("ab", min_size=1, max_size=6)


@pytest.mark.slow
@given(st.lists(TINY, min_size=1, max_size=6), st.text("abc", max_size=30))
@settings(max_examples=500)
def test_overlapping_masks_are_merged(values: list[str], text: str) -> None:
    """The reference is GitHub's algorithm, which marks each character of every occurrence of every value."""
    encodings = {text for value in values for text, _ in iter_encodings(value)}
    hidden = [False] * len(text)
    for value in encodings:
        for offset in range(len(text)):
            if text.startswith(value, offset):
                hidden[offset : offset + len(value)] = [True] * len(value)
    expected, was_hidden = "", False
    for letter, is_hidden in zip(text, hidden, strict=True):
        expected += ("" if was_hidden else "***") if is_hidden else letter
        was_hidden = is_hidden
    assert Masker(values).mask(text) == expected


def test_secret_with_another_secret_as_prefix_is_fully_masked() -> None:
    masker = Masker(["abcdefgh", "efghijkl"])
    assert masker.mask("xabcdefghijkly") == "x***y"
    masker.add("abcdefgh-and-more")
    assert masker.mask("abcdefgh-and-more") == "***"


def test_blank_values_are_not_secrets() -> None:
    masker = Masker(["", "  ", "\n"])
    assert masker.mask("a b\n") == "a b\n"
    assert not masker.contains_secret("")


@pytest.mark.parametrize(
    ("secret", "name", "is_revealed"),
    [
        ("22", "app-9f22c0e", False),
        ("5432", "deps-" + "a5432b".ljust(64, "0"), False),
        ("1234567", "run-981234567000011", False),
        ("22", "port-22", True),
        ("22", "app-a22b", True),
        ("22", "app-9f22c0e-22", True),
        ("123456", "a123456b", True),
        ("12345678", "deps-" + "a12345678b".ljust(64, "0"), True),
        ("e-x", "9f22c0e-x", True),
    ],
)
def test_only_a_short_secret_inside_an_id_counts_as_chance(secret: str, name: str, is_revealed: bool) -> None:
    masker = Masker([secret])
    assert masker.reveals_secret(name) == is_revealed
    assert secret not in masker.mask(name)


def test_lone_surrogate_does_not_break_masking() -> None:
    assert Masker(["s3cret"]).mask("\ud800 s3cret") == "\ud800 ***"


def test_split_point_is_never_inside_a_secret() -> None:
    masker = Masker(["s3cret-value"])
    text = "x" * 95 + "s3cret-value" + "y" * 20
    assert masker.find_split(text, 100) == 95
    assert masker.find_split(text, 90) == 90
    assert masker.find_split(text[95:], 5) == 12


def test_text_that_exceeds_the_comparison_limit_is_fully_masked() -> None:
    masker = Masker(["a" * 16 + "b" * number for number in range(1, 1000)])
    text = "a" * (COMPARED_CHARS_MAX // 1000 // 500)
    assert masker.mask(text * 10) == "***"


def test_text_with_too_many_matches_is_fully_masked() -> None:
    assert Masker(["a" * length for length in range(1, 17)]).mask("a" * 10_000 + " visible") == "***"


@pytest.mark.parametrize("offset", range(-20, 2, 3))
def test_a_secret_is_found_at_the_edge_of_a_window(offset: int) -> None:
    secret, before = "a-long-secret-of-26-letters", "." * (masks._WINDOW_CHARS + offset)
    assert Masker([secret]).mask(f"{before}{secret}.") == f"{before}***."


@pytest.mark.slow
def test_many_masks_can_be_added_incrementally() -> None:
    masker = Masker()
    for number in range(2000):
        masker.add(f"token-{number:05}")
        assert masker.mask(f"is token-{number:05}!") == "is ***!"
    assert masker.mask("token-00000token-01999") == "***"


def test_exceeding_the_mask_limit_masks_everything(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(masks, "MASKS_MAX", 1_000)
    masker = Masker(["\n".join(f"{number:07}" for number in range(900))])
    assert masker.mask("nothing secret") == "***"
    assert masker.mask("") == ""


@pytest.mark.parametrize(
    ("printed", "expected"),
    [
        ("a \x1b[01;31m\x1b[Khun\x1b[m\x1b[Kter2 b", "a \x1b[01;31m\x1b[K***\x1b[0m b"),  # grep --color hun
        ("a hun\0ter2 b", "a *** b"),
        ("a hun\x1b]0;title\x07ter2 b", "a ***\x1b[0m b"),
        ("a h\x08u\x7fnt\u202eer2", "a ***"),
        ("a hunt\u200fer2", "a ***"),
        ("\x1b]open\nhun\0ter2", "\x1b]open\n***"),
        ("\x1b[1mhunter2\x1b[0m hun\0ter2", "\x1b[1m***\x1b[0m ***"),
        ("aHVu\0dGVyMg==", "***"),
        ("\x1b[31mred\x1b[0m", "\x1b[31mred\x1b[0m"),
    ],
)
def test_control_sequences_do_not_defeat_masking(printed: str, expected: str) -> None:
    assert Masker(["hunter2"]).mask(printed) == expected
    assert Masker(["hun\x1b[1mt\0er2"]).mask(printed) == expected


@settings(max_examples=200, deadline=None)
@given(
    st.text(st.sampled_from("ab\0\x07\x08\x1b[]m1;\\\u202e \n"), max_size=30),
    st.text(st.sampled_from("ab\0\x1b[m1"), min_size=1, max_size=6),
)
def test_no_secret_remains_after_stripping_control_sequences(text: str, secret: str) -> None:
    bare = flatten_line(secret).strip()
    masked = Masker([secret]).mask(text)
    assert not bare or all(bare not in strip_control_sequences(line) for line in masked.split("\n"))


def test_multiline_value_is_indexed_incrementally() -> None:
    masker = Masker(["\n".join(f"line-{number:04}" for number in range(1_000))])
    parts = 0
    while masker.index_pending():
        parts += 1
    assert parts >= 1_000
    assert masker.mask("is line-0999!") == "is ***!"


@pytest.mark.slow
def test_incremental_masks_rarely_rebuild_the_automaton(monkeypatch: pytest.MonkeyPatch) -> None:
    built: list[str] = []

    def build(starts: Sequence[str]) -> AhoCorasick:
        built.extend(starts)
        return AhoCorasick(starts)

    monkeypatch.setattr(masks, "AhoCorasick", build)
    masker = Masker()
    for number in range(2_000):
        masker.add(f"{number:05}-token")
        masker.mask("a line")
    assert len(built) < 20 * len(set(built))


def test_brackets_of_a_json_secret_do_not_mask_other_json() -> None:
    masker = Masker(['{\n  "id": "demo-project",\n  "keys": [\n    "s3cr3t"\n  ]\n}\n'])
    assert masker.mask('m={"a": [1, 2]}') == 'm={"a": [1, 2]}'
    assert masker.mask('{"it": "s3cr3t"}') == '{"it": ***}'
    assert Masker(["}"]).mask("{}") == "{***"
