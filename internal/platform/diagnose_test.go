package platform

import (
	"net"
	"os"
	"testing"
)

func TestFiguresOfThisProcess(t *testing.T) {
	if _, err := CPUTime(os.Getpid()); err != nil || PeakMemory() < 1<<20 || KernelVersion() == "" {
		t.Errorf("peak memory %d, kernel %q, CPU time: %v", PeakMemory(), KernelVersion(), err)
	}
	udp, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer udp.Close()
	raw, _ := udp.SyscallConn()
	if err := DontFragment(raw); err != nil {
		t.Error(err)
	}
}
