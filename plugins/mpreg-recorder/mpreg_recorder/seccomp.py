"""A seccomp-BPF filter that allows only the system calls needed to compute and to read files.

The kernel runs the filter before each call (`man 2 seccomp`). It cannot be removed.
"""

import ctypes
import os
import platform
import sys
from collections.abc import Iterator, Mapping

WRITES = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_APPEND

X86_64 = {
    "read": 0, "write": 1, "close": 3, "stat": 4, "fstat": 5, "lstat": 6, "lseek": 8, "mmap": 9, "mprotect": 10,
    "munmap": 11, "brk": 12, "rt_sigaction": 13, "rt_sigprocmask": 14, "rt_sigreturn": 15, "pread64": 17, "readv": 19,
    "writev": 20, "access": 21, "sched_yield": 24, "mremap": 25, "madvise": 28, "getpid": 39, "exit": 60, "uname": 63,
    "getcwd": 79, "readlink": 89, "gettimeofday": 96, "getrlimit": 97, "getrusage": 98, "sysinfo": 99, "times": 100,
    "getuid": 102, "getgid": 104, "geteuid": 107, "getegid": 108, "sigaltstack": 131, "gettid": 186, "futex": 202,
    "sched_getaffinity": 204, "getdents64": 217, "restart_syscall": 219, "clock_gettime": 228, "clock_nanosleep": 230,
    "exit_group": 231, "newfstatat": 262, "readlinkat": 267, "faccessat": 269, "getrandom": 318, "statx": 332,
    "faccessat2": 439,
}  # fmt: skip
"""Numbers of the allowed system calls, except `openat`."""

AARCH64 = {
    "getcwd": 17, "faccessat": 48, "close": 57, "getdents64": 61, "lseek": 62, "read": 63, "write": 64, "readv": 65,
    "writev": 66, "pread64": 67, "readlinkat": 78, "newfstatat": 79, "fstat": 80, "exit": 93, "exit_group": 94,
    "futex": 98, "clock_gettime": 113, "clock_nanosleep": 115, "sched_getaffinity": 123, "sched_yield": 124,
    "restart_syscall": 128, "sigaltstack": 132, "rt_sigaction": 134, "rt_sigprocmask": 135, "rt_sigreturn": 139,
    "times": 153, "uname": 160, "getrlimit": 163, "getrusage": 165, "gettimeofday": 169, "getpid": 172, "getuid": 174,
    "geteuid": 175, "getgid": 176, "getegid": 177, "gettid": 178, "sysinfo": 179, "brk": 214, "munmap": 215,
    "mremap": 216, "mmap": 222, "mprotect": 226, "madvise": 233, "getrandom": 278, "statx": 291, "faccessat2": 439,
}  # fmt: skip

MACHINES: Mapping[str, tuple[int, int, Mapping[str, int]]] = {
    "x86_64": (0xC000003E, 257, X86_64),
    "aarch64": (0xC00000B7, 56, AARCH64),
}
"""Machine -> its audit architecture (`linux/audit.h`), the number of `openat`, and those of the other calls."""

LOAD, EQUAL, ANY_BIT, RETURN = 0x20, 0x15, 0x45, 0x06
"""The BPF instructions that the filter uses (`linux/bpf_common.h`)."""

ALLOW, REFUSE = 0x7FFF0000, 0x00050001  # the second one: the call fails with EPERM
NUMBER, MACHINE, THIRD_ARGUMENT = 0, 4, 32  # offsets in `struct seccomp_data`
PR_SET_NO_NEW_PRIVS, PR_SET_SECCOMP, SECCOMP_MODE_FILTER = 38, 22, 2


class Instruction(ctypes.Structure):
    """`struct sock_filter`. `true` and `false` are the jump offsets after a comparison."""

    _fields_ = (("code", ctypes.c_uint16), ("true", ctypes.c_uint8), ("false", ctypes.c_uint8), ("k", ctypes.c_uint32))


class Program(ctypes.Structure):
    """`struct sock_fprog`."""

    _fields_ = (("length", ctypes.c_uint16), ("first", ctypes.POINTER(Instruction)))


def refuse_all_but_reading() -> bool:
    """Install the filter. Return False if this system cannot."""
    machine = MACHINES.get(platform.machine())
    if sys.platform != "linux" or machine is None or sys.maxsize < 1 << 32:
        return False
    instructions = [Instruction(*each) for each in _program(*machine)]
    program = Program(len(instructions), (Instruction * len(instructions))(*instructions))
    prctl = ctypes.CDLL(None).prctl
    prctl.argtypes = (ctypes.c_int, *(ctypes.c_ulong,) * 4)
    if prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0):
        return False
    return not prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, ctypes.addressof(program), 0, 0)


def _program(machine: int, openat: int, calls: Mapping[str, int]) -> Iterator[tuple[int, int, int, int]]:
    yield LOAD, 0, 0, MACHINE
    yield EQUAL, 1, 0, machine
    yield RETURN, 0, 0, REFUSE
    yield LOAD, 0, 0, NUMBER
    for number in calls.values():
        yield EQUAL, 0, 1, number
        yield RETURN, 0, 0, ALLOW
    yield EQUAL, 1, 0, openat
    yield RETURN, 0, 0, REFUSE
    yield LOAD, 0, 0, THIRD_ARGUMENT
    yield ANY_BIT, 0, 1, WRITES
    yield RETURN, 0, 0, REFUSE
    yield RETURN, 0, 0, ALLOW
