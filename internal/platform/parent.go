package platform

import (
	"fmt"
	"os"
	"strings"
)

// Parent returns the program and the arguments of the process that started this one. It fails on
// systems without Linux's /proc.
func Parent() (program string, args []string, err error) {
	dir := fmt.Sprintf("/proc/%d/", os.Getppid())
	line, err := os.ReadFile(dir + "cmdline")
	if err != nil {
		return "", nil, err
	}
	return dir + "exe", strings.Split(strings.TrimSuffix(string(line), "\x00"), "\x00")[1:], nil
}
