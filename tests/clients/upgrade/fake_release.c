/* A release that passes the preflight of `shoal upgrade` and then fails as a node.
 * Build it with -DACTION='abort()' for one that crashes, or with -DACTION='pause()' for one that hangs. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#ifndef ACTION
#define ACTION abort()
#endif
#ifndef LEVEL
#define LEVEL 1000
#endif

int main(int count, char **words) {
    if (count > 1 && strcmp(words[1], "upgrade-check") == 0) {
        printf("{\"version\": \"fake\", \"featureLevel\": %d}\n", LEVEL);
        return 0;
    }
    struct rlimit no_core = {0, 0};
    setrlimit(RLIMIT_CORE, &no_core);
    ACTION;
    return 1;
}
