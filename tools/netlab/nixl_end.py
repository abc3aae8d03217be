"""One end of NIXL's READ from DRAM to DRAM, for transfer.py. It prints and reads the same lines as pullend.

    nixl_end.py spin|wait holder|puller HOST

UCX_NET_DEVICES, not HOST, selects the interface.
"""

import os
import sys
import time
from typing import Any

import numpy
from nixl_cu12 import _api

BLOCKS, BLOCK_BYTES = 64, 64 * 30 * 2 * 192 * 2


def wait_for_events() -> None:
    """Stops the progress thread from spinning. The C++ API has this setting, and the Python API hides it."""
    create = _api.nixlBind.nixlAgent

    def create_waiting(name: str, config: Any) -> Any:
        config.pthrDelay = 100_000  # microseconds
        return create(name, config)

    _api.nixlBind.nixlAgent = create_waiting


def transfer(agent: Any, request: Any) -> None:
    state = agent.transfer(request)
    while state == "PROC":
        time.sleep(0.001)
        state = agent.check_xfer_state(request)
    if state != "DONE":
        raise SystemExit(f"NIXL's transfer ended in the state {state}")


def main() -> None:
    progress, role, _ = sys.argv[1:]
    # NIXL and UCX log to standard output.
    script = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)
    if progress == "wait":
        wait_for_events()
    agent = _api.nixl_agent(role, _api.nixl_agent_config(backends=["UCX"]))
    pattern = numpy.tile(numpy.arange(61, dtype=numpy.uint8), BLOCKS * BLOCK_BYTES // 61 + 1)[:BLOCKS * BLOCK_BYTES]
    memory = pattern if role == "holder" else numpy.ones_like(pattern)
    agent.register_memory([(memory.ctypes.data, memory.size, 0, "")], "DRAM")
    print(memory.ctypes.data, agent.get_agent_metadata().hex(), file=script)
    address, metadata = input().split()
    peer = agent.add_remote_agent(bytes.fromhex(metadata))

    def blocks(base: int) -> Any:
        return agent.get_xfer_descs([(base + i * BLOCK_BYTES, BLOCK_BYTES, 0) for i in range(BLOCKS)], "DRAM")

    if role == "puller":
        request = agent.initialize_xfer("READ", blocks(memory.ctypes.data), blocks(int(address)), peer)
        transfer(agent, request)
        if not numpy.array_equal(memory, pattern):
            raise SystemExit("the received blocks differ from the holder's")
        print("ready", file=script)
        end = float(input()) + time.monotonic()
        moved = 0
        while time.monotonic() < end:
            transfer(agent, request)
            moved += memory.size
        print(moved, file=script)
    sys.stdin.read()


if __name__ == "__main__":
    main()
