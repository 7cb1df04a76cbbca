/* A release that passes the preflight of `shoal upgrade` and then fails as a node.
 * Build it with -DACTION='abort()' for one that crashes, or with -DACTION='pause()' for one that hangs.
 * With -DACTION='run_without_setuid(words)', the node is healthy but cannot start the container of another user. */
#include <limits.h>
#include <linux/capability.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <unistd.h>

#ifndef ACTION
#define ACTION abort()
#endif
#ifndef LEVEL
#define LEVEL 1000
#endif

/* Executes the file with this program's path and the suffix ".real". */
void run_without_setuid(char **words) {
    char path[PATH_MAX + sizeof ".real"] = {0};
    if (readlink("/proc/self/exe", path, PATH_MAX) > 0 && prctl(PR_CAPBSET_DROP, CAP_SETUID, 0, 0, 0) == 0) {
        execv(strcat(path, ".real"), words);
    }
    perror(path);
}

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
