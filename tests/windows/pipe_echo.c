/* A stand-in for Edge, which does not run under Wine: returns one message on the DevTools pipes that its argument names. */
#include <stdio.h>
#include <windows.h>

int main(int count, char **arguments) {
    unsigned long input, output, length;
    char message[64];
    if (sscanf(arguments[count - 1], "--remote-debugging-io-pipes=%lu,%lu", &input, &output) != 2) return 2;
    if (!ReadFile(ULongToHandle(input), message, sizeof message, &length, NULL)) return 1;
    return !WriteFile(ULongToHandle(output), message, length, &length, NULL);
}
