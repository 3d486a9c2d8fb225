"""Runs the code in each line of JSON on standard input, and answers with null or a traceback.

The code can use these imports and functions, and its variables stay for the next line.
"""

import ctypes, errno, fcntl, inspect, json, linecache, mmap, os, random, signal, socket, stat, sys, traceback

MIB = 1 << 20


def read(path, offset=0, length=-1):
    with open(path, "rb") as file:
        file.seek(offset)
        return file.read(length)


def write(path, content, mode="wb"):
    with open(path, mode) as file:
        file.write(content)


def ls(path):
    return " ".join(sorted(os.listdir(path)))


def same(found, expected):
    assert found == expected, f"found {found!r:.200}, expected {expected!r:.200}"


def error_of(call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        return errno.errorcode.get(error.errno, error)


def fails(error, call, *arguments):
    same(error_of(call, *arguments), error)


def serve():
    os.umask(0o022)
    for line in sys.stdin:
        code = inspect.cleandoc(json.loads(line))
        # Tracebacks then quote the line that failed.
        linecache.cache["test"] = (len(code), None, code.splitlines(True), "test")
        try:
            exec(compile(code, "test", "exec"), globals())
            failure = None
        except Exception:
            failure = traceback.format_exc()
        print(json.dumps(failure), flush=True)


serve()
