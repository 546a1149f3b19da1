// Prints its argument, and exits while it has other threads. It starts much faster than a runtime.
#include <pthread.h>
#include <stdio.h>
#include <unistd.h>

static void *idle(void *unused) {
    pause();
    return unused;
}

int main(int count, char **arguments) {
    pthread_t thread;
    for (int i = 0; i < 3; i++)
        pthread_create(&thread, NULL, idle, NULL);

    return count != 2 || puts(arguments[1]) < 0;
}
