# SPDX-License-Identifier: Apache-2.0
"""Reads the commands and the output that a page of the manual shows, and compares them with real output.

docs/development/tests.md describes the notation.
"""

import dataclasses
import re

DEFAULT_MACHINE = "node-a"
PROMPT = re.compile(r"(?P<machine>node-[a-z])?\$ (?P<command>.*)")
PART = re.compile(
    r"^<!-- setup\n(?P<setup>.*?)^-->"
    r"|^<!-- file: (?P<file>\S+) -->\n```\w*\n(?P<content>.*?)^```"
    r"|^(?:<!-- test: (?P<options>[^\n]*) -->\n)?```console\n(?P<shown>.*?)^```",
    re.DOTALL | re.MULTILINE,
)
OPTIONS = {"eventually", "numbers vary"}
# What differs between two runs, and the word that stands for it in a comparison.
VOLATILE = [
    (r"\d{4}-\d\d-\d\d([T ]\d\d:\d\d(:\d\d(\.\d+)?)?(Z| UTC|\+00:00)?)?", "DATE"),
    (r"\b[A-Z][a-z]{2} +\d+ \d\d:\d\d\b", "DATE"),
    (r"\b(?=[0-9a-f-]*\d)[0-9a-f]{8,}(-[0-9a-f]+)*\b", "ID"),
    (r"\d[\d,.]* ?([KMGT]?i?B|files)/s\b", "RATE"),
    (r"(?<![\w.])<?(\d[\d.]* ?(ns|µs|us|ms|s|min|m|h|d)\b ?)+", "DURATION "),
    (r"\bpid \d+", "PID"),
]
NUMBER = r"\d[\d,.]*( ?([KMGT]i?)?B\b)?"
# A command may fail only if the page shows one of these words.
FAILURE = re.compile(r"^larder: |error|denied|failed|no such|not permitted", re.IGNORECASE)


@dataclasses.dataclass
class Step:
    machine: str
    command: str
    # `None` for a step that the page hides, whose output does not matter.
    output: list[str] | None
    options: frozenset[str] = frozenset()

    def accepts(self, status, output):
        if self.output is None:
            return status == 0
        may_fail = any(FAILURE.search(line) for line in self.output)
        return (status == 0 or may_fail) and self.shows(output)

    def shows(self, output):
        actual = "".join(f"{line}\n" for line in map(self.normalized, output.splitlines()) if line)
        expected = (line for line in map(self.normalized, self.output) if line)
        return re.fullmatch("".join(map(pattern_of, expected)), actual) is not None

    def normalized(self, line):
        for pattern, word in VOLATILE:
            line = re.sub(pattern, word, line)
        if "numbers vary" in self.options:
            line = re.sub(NUMBER, "NUMBER", line)
        return " ".join(line.split())


def pattern_of(line):
    """Three dots stand for any lines if they are alone, and otherwise for any text within their line."""
    if line == "...":
        return r"(?:.*\n)*"
    return ".*".join(re.escape(part.strip()) for part in line.split("...")) + r"\n"


def steps_of(page):
    """The commands of a page, from top to bottom."""
    for part in PART.finditer(page):
        if part["file"]:
            command = f"mkdir -p $(dirname {part['file']}) && cat > {part['file']} <<'END OF FILE'\n{part['content']}END OF FILE"
            yield Step(DEFAULT_MACHINE, command, None)
        elif part["setup"]:
            yield from (dataclasses.replace(it, output=None) for it in commands_in(part["setup"], frozenset()))
        else:
            options = frozenset(part["options"].split(", ") if part["options"] else [])
            assert options <= OPTIONS, f"the options of a block are {OPTIONS}, not {options}"
            yield from commands_in(part["shown"], options)


def commands_in(text, options):
    steps = []
    lines = iter(text.splitlines())
    for line in lines:
        if prompt := PROMPT.fullmatch(line):
            steps.append(Step(prompt["machine"] or DEFAULT_MACHINE, whole_command(prompt["command"], lines), [], options))
        else:
            steps[-1].output.append(line)
    return steps


def whole_command(command, lines):
    """Takes a command's continuation lines and its here-document from `lines`."""
    while command.endswith("\\"):
        command += "\n" + next(lines)
    if document := re.search(r"<<'?(\w+)'?", command):
        while not command.endswith(f"\n{document[1]}"):
            command += "\n" + next(lines)
    return command
