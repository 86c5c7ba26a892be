// Lets the release binary start on glibc 2.28 (2018), although `.ci/release/dist` links it against the build
// machine's glibc.
//
// A binary needs the version of glibc in which the newest of its functions changed. The functions that Rust, Lua and
// the allocator use have been moved or extended since 2.28, but the old versions are still there for old programs.
// Each function here replaces glibc's newest version, and calls the old version or makes the system call.
#define _GNU_SOURCE
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#define HIDDEN __attribute__((visibility("hidden")))

// `function` is a jump to its older `version`, so its arguments needn't be known here.
#define OLDER(function, version)                            \
  __asm__(".symver older_" #function "," #function "@" version "\n" \
          ".globl " #function "\n"                          \
          ".hidden " #function "\n"                         \
          ".type " #function ", @function\n"                \
          #function ": jmp older_" #function "@PLT")

OLDER(dlclose, "GLIBC_2.2.5");
OLDER(dlerror, "GLIBC_2.2.5");
OLDER(dlopen, "GLIBC_2.2.5");
OLDER(dlsym, "GLIBC_2.2.5");
OLDER(exp, "GLIBC_2.2.5");
OLDER(fmod, "GLIBC_2.2.5");
OLDER(log, "GLIBC_2.2.5");
OLDER(pow, "GLIBC_2.2.5");
OLDER(pthread_attr_getguardsize, "GLIBC_2.2.5");
OLDER(pthread_attr_getstack, "GLIBC_2.2.5");
OLDER(pthread_attr_setstacksize, "GLIBC_2.2.5");
OLDER(pthread_create, "GLIBC_2.2.5");
OLDER(pthread_detach, "GLIBC_2.2.5");
OLDER(pthread_getattr_np, "GLIBC_2.2.5");
OLDER(pthread_join, "GLIBC_2.2.5");
OLDER(pthread_key_create, "GLIBC_2.2.5");
OLDER(pthread_key_delete, "GLIBC_2.2.5");
OLDER(pthread_mutex_trylock, "GLIBC_2.2.5");
OLDER(pthread_setname_np, "GLIBC_2.12");
OLDER(pthread_setspecific, "GLIBC_2.2.5");

// glibc 2.28 doesn't export these.
HIDDEN int stat64(const char *path, struct stat64 *out) { return syscall(SYS_stat, path, out); }
HIDDEN int lstat64(const char *path, struct stat64 *out) { return syscall(SYS_lstat, path, out); }
HIDDEN int fstat(int file, struct stat *out) { return syscall(SYS_fstat, file, out); }
HIDDEN int fstat64(int file, struct stat64 *out) { return syscall(SYS_fstat, file, out); }
HIDDEN pid_t gettid(void) { return syscall(SYS_gettid); }

// Rust has a fallback if this symbol is null.
__asm__(".globl posix_spawn_file_actions_addchdir_np\n"
        ".hidden posix_spawn_file_actions_addchdir_np\n"
        ".set posix_spawn_file_actions_addchdir_np, 0");

// Since 2.34, glibc runs a program's constructors itself. Rust gets its arguments from one of them. An older glibc
// leaves that to a function that the program passes in.
typedef void constructor(int count, char **arguments, char **environment);
extern constructor *__init_array_start[] HIDDEN, *__init_array_end[] HIDDEN;

static void construct(int count, char **arguments, char **environment) {
  for (constructor **each = __init_array_start; each < __init_array_end; each++)
    (*each)(count, arguments, environment);
}

typedef int start(int (*main)(int, char **, char **), int count, char **arguments, constructor *construct,
                  void (*destruct)(void), void (*unload)(void), void *stack);
start older_start;
__asm__(".symver older_start, __libc_start_main@GLIBC_2.2.5");

HIDDEN int __libc_start_main(int (*main)(int, char **, char **), int count, char **arguments,
                             constructor *none, void (*destruct)(void), void (*unload)(void), void *stack) {
  (void)none;
  return older_start(main, count, arguments, construct, destruct, unload, stack);
}
