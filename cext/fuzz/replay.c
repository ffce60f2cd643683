/* Runs a fuzz target on saved inputs, without libFuzzer, so that any compiler can check the corpus for regressions.
 *
 * Usage: replay_<target> FILE... */
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static int replay(const char *path)
{
    FILE *file = fopen(path, "rb");
    struct stat status;
    if (file == NULL || fstat(fileno(file), &status) != 0) {
        perror(path);
        return -1;
    }
    /* The buffer has exactly the size of the input, so that AddressSanitizer reports a read past its end. */
    size_t size = (size_t)status.st_size;
    uint8_t *data = malloc(size);
    int result = data != NULL && fread(data, 1, size, file) == size ? 0 : -1;
    fclose(file);
    if (result == 0) {
        fprintf(stderr, "replaying %s\n", path);
        LLVMFuzzerTestOneInput(data, size);
    } else {
        fprintf(stderr, "%s: cannot read %zu bytes\n", path, size);
    }
    free(data);
    return result;
}

int main(int argc, char **argv)
{
    if (argc < 2) {
        fprintf(stderr, "usage: %s FILE...\n", argv[0]);
        return 2;
    }
    for (int i = 1; i < argc; i++) {
        if (replay(argv[i]) != 0)
            return 1;
    }
    return 0;
}
