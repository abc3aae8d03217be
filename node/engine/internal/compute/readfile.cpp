#include "readfile.h"

#include <stdio.h>

#if defined(_WIN32)
#include <windows.h>
#endif

bool cmp_read_file(const char * path, int64_t offset, void * to, size_t size) {
#if defined(_WIN32)
    constexpr int path_max = 4096;
    wchar_t wide[path_max]; // fopen would read the path in the local code page
    FILE * file = MultiByteToWideChar(CP_UTF8, 0, path, -1, wide, path_max) ? _wfopen(wide, L"rb") : nullptr;
    bool read = file && _fseeki64(file, offset, SEEK_SET) == 0;
#else
    FILE * file = fopen(path, "rb");
    bool read = file && fseeko(file, offset, SEEK_SET) == 0;
#endif
    read = read && fread(to, 1, size, file) == size;
    if (file) {
        fclose(file);
    }
    return read;
}
