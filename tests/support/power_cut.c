/* Logs a program's changes to the files under one directory, in order, to simulate a power failure at any point.
 *
 * Load it with LD_PRELOAD. POWER_CUT_FOLDER is the directory, and POWER_CUT_LOG is a log file outside it. power_cut.py
 * reads the log and computes the possible disk contents. Each record is a single write to the log (O_APPEND):
 *
 *   char kind; uint64 inode; int64 offset; uint64 length of the path; uint64 length of the data; path; data
 *
 * Kinds: o file created (path), w data written, t file truncated or extended to the offset, s file or directory synced,
 * r renamed (path to data), u unlinked, d directory created, m mark from the program (data).
 * Paths are absolute. A call that would write without being logged aborts the program.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

static pthread_mutex_t log_mutex = PTHREAD_MUTEX_INITIALIZER; /* makes a call and its record atomic */
static const char *root;
static size_t root_length;
static int log_file = -1;

__attribute__((constructor)) static void initialize(void) {
    const char *path = getenv("POWER_CUT_LOG");
    root = getenv("POWER_CUT_FOLDER");
    if (!root || !path) {
        root = NULL;
        return;
    }
    root_length = strlen(root);
    int file = (int)syscall(SYS_openat, AT_FDCWD, path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    log_file = (int)syscall(SYS_fcntl, file, F_DUPFD_CLOEXEC, 500); /* a high number, to keep low descriptors free */
    syscall(SYS_close, file);
    if (log_file < 0) abort();
}

static void record(char kind, uint64_t inode, int64_t offset, const char *path, const void *data, uint64_t length) {
    uint64_t path_length = path ? strlen(path) : 0;
    char head[33];
    head[0] = kind;
    memcpy(head + 1, &inode, 8);
    memcpy(head + 9, &offset, 8);
    memcpy(head + 17, &path_length, 8);
    memcpy(head + 25, &length, 8);
    struct iovec parts[3] = {{head, 33}, {(void *)path, path_length}, {(void *)data, length}};
    ssize_t written = syscall(SYS_writev, log_file, parts, 3);
    if (written != (ssize_t)(33 + path_length + length)) abort();
}

/* Called by the program to record an acknowledgement; see power_cut.py. */
void power_cut_mark(const char *text, uint64_t length) {
    pthread_mutex_lock(&log_mutex);
    if (root) record('m', 0, 0, NULL, text, length);
    pthread_mutex_unlock(&log_mutex);
}

static int is_under_root(const char *path) {
    return root && strncmp(path, root, root_length) == 0 && (path[root_length] == '/' || !path[root_length]);
}

/* Resolves `path` relative to `directory` into `out`. Returns whether it is under the recorded directory. */
static int resolve_path(int directory, const char *path, char *out) {
    char base[PATH_MAX];
    if (!root) return 0;
    if (path[0] == '/') {
        if (strlen(path) >= PATH_MAX) return 0;
        strcpy(out, path);
    } else {
        char link[64];
        if (directory == AT_FDCWD) {
            if (!getcwd(base, sizeof base)) return 0;
        } else {
            snprintf(link, sizeof link, "/proc/self/fd/%d", directory);
            ssize_t length = readlink(link, base, sizeof base - 1);
            if (length < 0) return 0;
            base[length] = 0;
        }
        if (snprintf(out, PATH_MAX, "%s/%s", base, path) >= PATH_MAX) return 0;
    }
    return is_under_root(out);
}

/* Like `resolve_path`, for an open file descriptor. */
static int resolve_descriptor(int file, char *out) {
    char link[64];
    if (!root) return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, out, PATH_MAX - 1);
    if (length < 0) return 0;
    out[length] = 0;
    return is_under_root(out);
}

static uint64_t get_inode(int file) {
    struct stat status;
    return fstat(file, &status) ? 0 : status.st_ino;
}

static int unlock_and_return(int saved_errno, int result) {
    errno = saved_errno;
    pthread_mutex_unlock(&log_mutex);
    return result;
}

static int open_logged(int directory, const char *path, int flags, mode_t mode) {
    char absolute[PATH_MAX];
    int saved_errno = errno;
    int inside = resolve_path(directory, path, absolute);
    errno = saved_errno;
    if (!inside || !(flags & (O_CREAT | O_TRUNC))) return (int)syscall(SYS_openat, directory, path, flags, mode);
    pthread_mutex_lock(&log_mutex);
    int existed = syscall(SYS_faccessat, directory, path, F_OK) == 0;
    int file = (int)syscall(SYS_openat, directory, path, flags, mode);
    saved_errno = file < 0 ? errno : saved_errno;
    if (file >= 0 && !existed) record('o', get_inode(file), 0, absolute, NULL, 0);
    if (file >= 0 && existed && (flags & O_TRUNC)) record('t', get_inode(file), 0, absolute, NULL, 0);
    return unlock_and_return(saved_errno, file);
}

#define MODE(flags, last) \
    mode_t mode = 0; \
    if ((flags) & (O_CREAT | O_TMPFILE)) { \
        va_list rest; \
        va_start(rest, last); \
        mode = va_arg(rest, mode_t); \
        va_end(rest); \
    }

int open(const char *path, int flags, ...) { MODE(flags, flags) return open_logged(AT_FDCWD, path, flags, mode); }
int open64(const char *path, int flags, ...) { MODE(flags, flags) return open_logged(AT_FDCWD, path, flags, mode); }
int openat(int at, const char *path, int flags, ...) { MODE(flags, flags) return open_logged(at, path, flags, mode); }
int openat64(int at, const char *path, int flags, ...) { MODE(flags, flags) return open_logged(at, path, flags, mode); }
int creat(const char *path, mode_t mode) { return open_logged(AT_FDCWD, path, O_WRONLY | O_CREAT | O_TRUNC, mode); }

static ssize_t write_logged(int file, const void *data, size_t size, off_t offset, int positional) {
    char path[PATH_MAX];
    int saved_errno = errno;
    int inside = resolve_descriptor(file, path);
    errno = saved_errno;
    if (!inside)
        return positional ? syscall(SYS_pwrite64, file, data, size, offset) : syscall(SYS_write, file, data, size);
    pthread_mutex_lock(&log_mutex);
    ssize_t done = positional ? syscall(SYS_pwrite64, file, data, size, offset) : syscall(SYS_write, file, data, size);
    saved_errno = done < 0 ? errno : saved_errno;
    if (done > 0) {
        if (!positional) offset = syscall(SYS_lseek, file, 0, SEEK_CUR) - done; /* also correct for O_APPEND */
        record('w', get_inode(file), offset, path, data, (uint64_t)done);
    }
    errno = saved_errno;
    pthread_mutex_unlock(&log_mutex);
    return done;
}

ssize_t write(int file, const void *data, size_t size) { return write_logged(file, data, size, 0, 0); }
ssize_t pwrite(int file, const void *data, size_t size, off_t at) { return write_logged(file, data, size, at, 1); }
ssize_t pwrite64(int file, const void *data, size_t size, off_t at) { return write_logged(file, data, size, at, 1); }

static int truncate_logged(int file, off_t size) {
    char path[PATH_MAX];
    int saved_errno = errno;
    int inside = resolve_descriptor(file, path);
    errno = saved_errno;
    if (!inside) return (int)syscall(SYS_ftruncate, file, size);
    pthread_mutex_lock(&log_mutex);
    int failed = (int)syscall(SYS_ftruncate, file, size);
    saved_errno = failed ? errno : saved_errno;
    if (!failed) record('t', get_inode(file), size, path, NULL, 0);
    return unlock_and_return(saved_errno, failed);
}

int ftruncate(int file, off_t size) { return truncate_logged(file, size); }
int ftruncate64(int file, off_t size) { return truncate_logged(file, size); }

static int sync_logged(int file, long number) {
    char path[PATH_MAX];
    int saved_errno = errno;
    int inside = resolve_descriptor(file, path);
    errno = saved_errno;
    if (!inside) return (int)syscall(number, file);
    pthread_mutex_lock(&log_mutex);
    int failed = (int)syscall(number, file);
    saved_errno = failed ? errno : saved_errno;
    if (!failed) record('s', get_inode(file), 0, path, NULL, 0);
    return unlock_and_return(saved_errno, failed);
}

int fsync(int file) { return sync_logged(file, SYS_fsync); }
int fdatasync(int file) { return sync_logged(file, SYS_fdatasync); }

static int rename_logged(int from, const char *old, int to, const char *new) {
    char source[PATH_MAX], target[PATH_MAX];
    int saved_errno = errno;
    int inside = resolve_path(from, old, source) | resolve_path(to, new, target) << 1;
    errno = saved_errno;
    if (inside == 1 || inside == 2) abort(); /* moves into or out of the directory are not supported */
    pthread_mutex_lock(&log_mutex);
    int failed = (int)syscall(SYS_renameat2, from, old, to, new, 0);
    saved_errno = failed ? errno : saved_errno;
    if (!failed && inside) record('r', 0, 0, source, target, strlen(target));
    return unlock_and_return(saved_errno, failed);
}

int rename(const char *old, const char *new) { return rename_logged(AT_FDCWD, old, AT_FDCWD, new); }
int renameat(int from, const char *old, int to, const char *new) { return rename_logged(from, old, to, new); }

static int unlink_logged(int directory, const char *path, int flags) {
    char absolute[PATH_MAX];
    int saved_errno = errno;
    int inside = resolve_path(directory, path, absolute);
    errno = saved_errno;
    if (!inside) return (int)syscall(SYS_unlinkat, directory, path, flags);
    pthread_mutex_lock(&log_mutex);
    int failed = (int)syscall(SYS_unlinkat, directory, path, flags);
    saved_errno = failed ? errno : saved_errno;
    if (!failed) record('u', 0, 0, absolute, NULL, 0);
    return unlock_and_return(saved_errno, failed);
}

int unlink(const char *path) { return unlink_logged(AT_FDCWD, path, 0); }
int unlinkat(int directory, const char *path, int flags) { return unlink_logged(directory, path, flags); }
int rmdir(const char *path) { return unlink_logged(AT_FDCWD, path, AT_REMOVEDIR); }

static int mkdir_logged(int directory, const char *path, mode_t mode) {
    char absolute[PATH_MAX];
    int saved_errno = errno;
    int inside = resolve_path(directory, path, absolute);
    errno = saved_errno;
    if (!inside) return (int)syscall(SYS_mkdirat, directory, path, mode);
    pthread_mutex_lock(&log_mutex);
    int failed = (int)syscall(SYS_mkdirat, directory, path, mode);
    saved_errno = failed ? errno : saved_errno;
    if (!failed) record('d', 0, 0, absolute, NULL, 0);
    return unlock_and_return(saved_errno, failed);
}

int mkdir(const char *path, mode_t mode) { return mkdir_logged(AT_FDCWD, path, mode); }
int mkdirat(int directory, const char *path, mode_t mode) { return mkdir_logged(directory, path, mode); }

/* Abort on calls that modify recorded files but cannot be logged. */
#define ABORT_IF_RECORDED(file) \
    do { \
        char path[PATH_MAX]; \
        int saved_errno = errno; \
        if (resolve_descriptor(file, path)) abort(); \
        errno = saved_errno; \
    } while (0)

ssize_t writev(int file, const struct iovec *parts, int count) {
    ABORT_IF_RECORDED(file);
    return syscall(SYS_writev, file, parts, count);
}
ssize_t pwritev(int file, const struct iovec *parts, int count, off_t offset) {
    ABORT_IF_RECORDED(file);
    return syscall(SYS_pwritev, file, parts, count, offset, offset >> 32);
}
ssize_t sendfile(int out, int in, off_t *offset, size_t count) {
    ABORT_IF_RECORDED(out);
    return syscall(SYS_sendfile, out, in, offset, count);
}
ssize_t sendfile64(int out, int in, off_t *offset, size_t count) {
    ABORT_IF_RECORDED(out);
    return syscall(SYS_sendfile, out, in, offset, count);
}
ssize_t copy_file_range(int in, off_t *from, int out, off_t *to, size_t size, unsigned flags) {
    ABORT_IF_RECORDED(out);
    return syscall(SYS_copy_file_range, in, from, out, to, size, flags);
}
int truncate(const char *path, off_t size) {
    char absolute[PATH_MAX];
    if (resolve_path(AT_FDCWD, path, absolute)) abort();
    return (int)syscall(SYS_truncate, path, size);
}
int link(const char *old, const char *new) {
    char absolute[PATH_MAX];
    if (resolve_path(AT_FDCWD, new, absolute)) abort();
    return (int)syscall(SYS_linkat, AT_FDCWD, old, AT_FDCWD, new, 0);
}
