/* For LD_PRELOAD in scripts/trials/not-linux: a signal to a process group that has only zombies fails with EPERM, as on macOS. */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static bool is_running(pid_t pid) {
    char path[32];
    snprintf(path, sizeof path, "/proc/%d/status", pid);
    FILE *status = fopen(path, "re");
    if (!status) return false;
    char line[256];
    char state = 'Z';
    while (fgets(line, sizeof line, status)) {
        if (sscanf(line, "State: %c", &state) == 1) break;
    }
    fclose(status);
    return state != 'Z';
}

static bool has_running_member(pid_t group) {
    DIR *processes = opendir("/proc");
    if (!processes) return true;
    bool is_found = false;
    for (struct dirent *entry; !is_found && (entry = readdir(processes));) {
        pid_t pid = atoi(entry->d_name);
        is_found = pid > 0 && getpgid(pid) == group && is_running(pid);
    }
    closedir(processes);
    return is_found;
}

int kill(pid_t target, int signal) {
    /* Checked first, because the signal itself may make zombies. */
    bool is_denied = target < -1 && !has_running_member(-target);
    int result = syscall(SYS_kill, target, signal);
    if (result != 0 || !is_denied) return result;
    errno = EPERM;
    return -1;
}
