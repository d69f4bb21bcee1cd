#!/bin/bash
# The linker for Windows. It adds what RocksDB needs, statically, so that quire.exe needs no DLL of MinGW. The main thread gets
# as much stack as on Linux. rustc tells the kind of a linker from its name.
exec x86_64-w64-mingw32-gcc-posix "$@" -Wl,-Bstatic -Wl,--stack,8388608 -Wl,--no-insert-timestamp \
    -Wl,--start-group -lstdc++ -lwinpthread -lgcc_eh -lgcc -lmingwex -lmingw32 -lmsvcrt -lkernel32 -lrpcrt4 -lshlwapi -Wl,--end-group
