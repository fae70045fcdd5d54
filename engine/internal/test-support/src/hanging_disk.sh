#!/bin/sh
# Mounts an empty file system on the new directory $1, and injects faults into it.
# Reads `hang` or `slow`, then any line to recover, and prints a line after each step.
# It cleans up when its input closes, even if the caller is killed.
trap '' INT TERM PIPE
PATH=$PATH:/sbin:/usr/sbin

# Lets the waiting writes pass every 200 ms, until there is input. Two calls of fsfreeze would leave
# a gap for many more. The first freeze follows the start of Python, which can take seconds.
slow_down() {
    python3 -c '
import fcntl, os, select, sys
FIFREEZE, FITHAW = 0xC0045877, 0xC0045878
directory = os.open(sys.argv[1], os.O_RDONLY)
fcntl.ioctl(directory, FIFREEZE)
print(flush=True)
while not select.select([0], [], [], 0.2)[0]:
    fcntl.ioctl(directory, FITHAW)
    fcntl.ioctl(directory, FIFREEZE)' "$1"
}

command -v fsfreeze > /dev/null && mkdir "$1" && truncate -s 8G "$1.image" &&
    mkfs.ext4 -qF -N 65536 -J size=16 "$1.image" > /dev/null && mount -o loop "$1.image" "$1" ||
    exit
rmdir "$1/lost+found"
echo
while read -r fault; do
    if [ "$fault" = slow ]; then slow_down "$1"; else fsfreeze -f "$1" && echo; fi || {
        fsfreeze -u "$1"
        break
    }
    read -r _
    fsfreeze -u "$1"
    echo 2> /dev/null
done
umount -l "$1"
