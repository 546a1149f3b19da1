"""Writes the inputs of the rows into the working directory.

Usage: inputs.py SEED PERCENT
"""

import json
import random
import sys
from pathlib import Path

MIB = 1 << 20
# etcd limits the size of a request.
KEYS_PER_TRANSACTION = 500


class Source:
    """Makes text that compresses as prose does."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.words = [self.word() for _ in range(5000)]
        lines = (" ".join(self.random.choices(self.words, k=8)) for _ in range(150_000))
        self.corpus = "\n".join(lines)

    def word(self) -> str:
        return "".join(self.random.choices("etaoinshrdlucmfw", k=self.random.randint(2, 9)))

    def text(self, size: int) -> str:
        """Returns a unique text, whose first line has the word `needle`."""
        start = self.random.randrange(len(self.corpus) - size)
        return f"{self.random.getrandbits(64):x} needle\n{self.corpus[start : start + size]}."

    def tree(self, top: str, count: int, flat: int, largest: int) -> list[tuple[str, str]]:
        """Writes `count` files, of which `flat` share one directory. Returns names and texts."""
        files = []
        for number in range(count):
            nested = f"d{self.random.randrange(max(1, count // 200))}/e{self.random.randrange(8)}"
            directory = "flat" if number < flat else nested
            name = f"{directory}/{self.random.choice(self.words)}{number}.conf"
            text = self.text(self.random.randint(largest // 20, largest))

            Path(top, directory).mkdir(parents=True, exist_ok=True)
            Path(top, name).write_text(text)
            files.append((name, text))
        return files


def write_transaction(path: str, prefix: str, files: list[tuple[str, str]]) -> None:
    """Writes the input of `etcdctl txn`."""
    puts = "".join(f"put {prefix}/{name} {json.dumps(text)}\n" for name, text in files)
    Path(path).write_text(f"\n{puts}\n\n")


def main(seed: int, percent: int) -> None:
    def scaled(count: int) -> int:
        return max(3, count * percent // 100)

    source = Source(seed)
    source.tree("tiny", 5, 5, 600)
    source.tree("many", scaled(20_000), scaled(3000), 6000)
    write_transaction("conf.txn", "PREFIX", source.tree("conf", scaled(1000), scaled(100), 800))

    wide = source.tree("wide", scaled(10_000), scaled(10_000), 4000)
    for start in range(0, len(wide), KEYS_PER_TRANSACTION):
        write_transaction(f"wide.txn{start}", "wide", wide[start : start + KEYS_PER_TRANSACTION])

    Path("blob").write_text(source.text(900_000))
    Path("large").mkdir()
    with open("large/file", "wb") as file:
        for _ in range(scaled(64)):
            file.write(source.random.randbytes(MIB) + source.text(MIB).encode())


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
