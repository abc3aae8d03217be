"""Builds tandem for Apple silicon without a Mac, and checks the program's symbols.

It uses the Makefile's flags for macOS, but does not optimize. clang.sh says what it leaves out.
"""

import os
import re
import struct
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
STORE = ROOT / "build/_macos"
ZIG_VERSION = "0.17.1"

# What a Mac's linker would find in libc++, libresolv, CoreFoundation, Security and the omitted file of Prometheus.
SYSTEM_SYMBOL = re.compile(r"__Z(NK?|T[ISTV]N?|Thn\d+_N|Tv0_n\d+_N)?(S[td]|10__cxxabiv1)|__Z(n[wa]|d[la])|__ZTI\w\w?\w?$"
                           r"|___(cxa_|dynamic_cast|gxx_personality)|_res_9_|_CF|_Sec|_get_memory_info$")
# What Go's runtime and the linker export.
RUNTIME_SYMBOL = re.compile(r"__cgo_|_crosscall|__mh_execute_header|___dso_handle")
# A template that both the embedded and the stock llama.cpp define.
CLASHING_SYMBOL = "__ZN18llama_model_loader7get_keyIjEEb6llm_kvRT_b"


class Symbol(NamedTuple):
    name: str
    defined: bool
    exported: bool
    unbound: bool  # undefined, and in no library that the linker saw


def symbols(program: Path) -> Iterator[Symbol]:
    """Reads the symbol table of a 64-bit Mach-O file."""
    data = program.read_bytes()
    offset, symtab_command, dynamic_lookup = 32, 2, 0xFE
    while (command := struct.unpack_from("<II", data, offset))[0] != symtab_command:
        offset += command[1]
    table, count, strings = struct.unpack_from("<III", data, offset + 8)
    for name, kind, _, description, _ in struct.iter_unpack("<IBBHQ", data[table:table + 16 * count]):
        if kind & 0xE0:  # for debuggers
            continue
        defined = kind & 0x0E != 0
        yield Symbol(data[strings + name:data.index(0, strings + name)].decode(), defined,
                     exported=defined and kind & 0x11 == 0x01, unbound=not defined and description >> 8 in (0, dynamic_lookup))


def macos_flags() -> list[str]:
    """The Makefile's C and C++ flags on Apple silicon."""
    return subprocess.check_output(["make", "-s", "--no-print-directory", "cgo-flags", "SYSTEM=Darwin", "MACHINE=arm64", "ARCH=native"],
                                   cwd=ROOT, text=True).split()


def install_zig() -> Path:
    target = STORE / f"zig-{ZIG_VERSION}"
    if not (target / "ziglang/zig").exists():
        subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile",
                        "--target", target, f"ziglang=={ZIG_VERSION}"], check=True)
    return target / "ziglang"


def build(program: Path) -> None:
    clang = ROOT / "tools/macos/clang.sh"
    flags = " ".join([*macos_flags(), "-O0", "-g0"])
    env = os.environ | {"GOOS": "darwin", "GOARCH": "arm64", "CGO_ENABLED": "1", "CGO_CFLAGS": flags, "CGO_CXXFLAGS": flags,
                        "CC": f"'{clang}'", "CXX": f"'{clang}'",
                        "ZIG_DIR": str(install_zig()), "ZIG_GLOBAL_CACHE_DIR": str(STORE / "cache"), "ZIG_LOCAL_CACHE_DIR": str(STORE / "cache")}
    subprocess.run(["go", "build", "-ldflags=-w", "-o", program, "."], cwd=ROOT, env=env, check=True)


def main() -> None:
    program = STORE / "tandem"
    build(program)
    table = list(symbols(program))
    faults = [f"{s.name} is defined nowhere" for s in table if s.unbound and not SYSTEM_SYMBOL.match(s.name)]
    faults += [f"{s.name} is exported" for s in table if s.exported and not RUNTIME_SYMBOL.match(s.name)]
    if not any(s.name == CLASHING_SYMBOL and s.defined for s in table):
        faults.append(f"{CLASHING_SYMBOL} is missing, so the stock engine's check for it finds nothing")
    if faults:
        sys.exit("\n".join(faults))
    print(f"ok   darwin/arm64 links, and exports none of llama.cpp: {sum(s.defined for s in table)} symbols, "
          f"{sum(s.exported for s in table)} exported, {sum(s.unbound for s in table)} left to macOS's libraries")
    print("SKIP ggml's Metal and Accelerate code, and one C file of Prometheus: they need Apple's SDK")


if __name__ == "__main__":
    main()
