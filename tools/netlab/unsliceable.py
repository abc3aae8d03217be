"""A copy of a model that tandem splits only by cutting its graph."""

import re
import shutil
import struct
from pathlib import Path

ALIGNMENT = 32


def unsliceable(model: str, directory: str) -> str:
    """Adds a hyperparameter for which rewritten slices are not proved. llama.cpp ignores it."""
    copy = Path(directory, Path(model).name)
    with Path(model).open("rb") as source, copy.open("wb") as target:
        head = source.read(1 << 20)
        key = re.findall(rb"([\w-]+)\.block_count", head)[0] + b".unknown_layer_pattern"
        key += b"_" * (-(len(key) + 16) % ALIGNMENT)  # the tensors stay aligned
        (keys,) = struct.unpack_from("<Q", head, 16)
        target.write(head[:16] + struct.pack("<QQ", keys + 1, len(key)) + key + struct.pack("<II", 4, 3) + head[24:])
        shutil.copyfileobj(source, target)
    return str(copy)
