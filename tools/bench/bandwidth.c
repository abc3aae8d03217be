// Prints how many bytes per second argv[1] threads read from memory, at best.
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>

enum { total = 1 << 30, line = 64, passes = 12, threads_max = 512 };

static size_t each, streams;

// read_part reads every cache line of its part, in several sequential streams.
static void * read_part(void * part) {
    const volatile char * p = part;
    size_t n = streams, length = each / n - 5 * line; // staggered over the cache's sets
    for (size_t i = 0; i < length; i += line) {
        for (size_t s = 0; s < n; s++) {
            (void) p[s * length + i];
        }
    }
    return NULL;
}

static double now(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return t.tv_sec + t.tv_nsec * 1e-9;
}

int main(int argc, char ** argv) {
    int n = argc == 2 ? atoi(argv[1]) : 0;
    char * memory = aligned_alloc(2 << 20, total);
    if (n < 1 || n > threads_max || !memory) {
        fprintf(stderr, "usage: bandwidth THREADS (1 to %d); it needs 1 GiB of memory\n", threads_max);
        return 1;
    }
    madvise(memory, total, MADV_HUGEPAGE);
    memset(memory, 1, total);
    each = total / n;
    double best = 0;
    for (int pass = 0; pass < passes; pass++) {
        pthread_t threads[threads_max];
        streams = 1 << pass % 4;
        double begin = now();
        for (int i = 0; i < n; i++) {
            if (pthread_create(&threads[i], NULL, read_part, memory + i * each) != 0) {
                return 1;
            }
        }
        for (int i = 0; i < n; i++) {
            pthread_join(threads[i], NULL);
        }
        double rate = total / (now() - begin);
        best = rate > best ? rate : best;
    }
    printf("%.0f\n", best);
}
