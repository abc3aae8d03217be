package platform

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"testing"
	"time"
)

// roleVariable makes the test binary play another process.
const roleVariable = "PLATFORM_TEST_ROLE"

func TestMain(m *testing.M) {
	role, ok := roles[os.Getenv(roleVariable)]
	if !ok {
		os.Exit(m.Run())
	}
	if err := role(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(3)
	}
}

var roles = map[string]func() error{"echo": playEcho, "parent": playParent, "stuck": playStuck, "marker": playMarker}

func command(role string, args ...string) *exec.Cmd {
	program, _ := os.Executable()
	cmd := exec.Command(program, args...)
	cmd.Env, cmd.Stderr = append(os.Environ(), roleVariable+"="+role), os.Stderr
	return cmd
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// playEcho reads sizes on one connection, increments the last byte of that much shared memory,
// and answers on the other.
func playEcho() error {
	memory, conns, err := JoinParent(2)
	if err != nil {
		return err
	}
	for lines := bufio.NewScanner(conns[0]); lines.Scan(); {
		size, _ := strconv.Atoi(lines.Text())
		data, err := Map(memory, size, true) // earlier mappings stay, as they do in a worker while the file grows
		if err != nil {
			return err
		}
		data[size-1]++
		conns[1].Write([]byte{0})
	}
	return nil
}

func TestChildSharesGrowingMemory(t *testing.T) {
	memory, err := SharedMemory()
	must(t, err)
	defer memory.Close()
	cmd := command("echo")
	child, err := StartChild(cmd, memory, 2)
	must(t, err)
	defer closeAll(child.Conns)
	for _, size := range []int{1 << 20, 9 << 20} {
		must(t, Grow(memory, int64(size)))
		data, err := Map(memory, size, true)
		must(t, err)
		data[size-1] = 41
		fmt.Fprintln(child.Conns[0], size)
		_, err = child.Conns[1].Read(make([]byte, 1))
		if must(t, err); data[size-1] != 42 {
			t.Errorf("the child left %d in %d bytes, want 42", data[size-1], size)
		}
		must(t, Unmap(data))
	}
	must(t, child.Conns[1].SetReadDeadline(time.Now().Add(time.Millisecond)))
	if _, err := child.Conns[1].Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a read past its deadline: %v", err)
	}
	must(t, cmd.Process.Kill())
	if <-child.Exited; !Killed(cmd.ProcessState, true) {
		t.Errorf("%v does not count as killed", cmd.ProcessState)
	}
	if _, err := child.Conns[0].Read(make([]byte, 1)); err == nil {
		t.Error("the connection outlived the child")
	}
}

// playStuck ignores its connections.
func playStuck() error {
	fmt.Println("running")
	<-time.After(2 * time.Minute)
	fmt.Println("survived")
	return nil
}

func playParent() error {
	memory, err := SharedMemory()
	if err != nil {
		return err
	}
	cmd := command("stuck")
	cmd.Stdout = os.Stdout
	child, err := StartChild(cmd, memory, 1)
	if err == nil {
		fmt.Println("started")
		<-child.Exited
	}
	return err
}

func TestStuckChildDiesWithItsParent(t *testing.T) {
	if runtime.GOOS == "darwin" {
		t.Skip("on macOS a child must notice that its connections close")
	}
	parent := command("parent")
	pipe, err := parent.StdoutPipe()
	must(t, errors.Join(err, parent.Start()))
	output := bufio.NewReader(pipe)
	for range 2 {
		_, err := output.ReadString('\n')
		must(t, err)
	}
	must(t, parent.Process.Kill())
	if rest, _ := io.ReadAll(output); len(rest) > 0 { // the pipe ends with the child
		t.Errorf("the child printed %q", rest)
	}
	parent.Wait()
}

func TestPipeRings(t *testing.T) {
	r, w, err := Pipe()
	must(t, err)
	defer closeAll([]*os.File{r, w})
	_, err = w.Write([]byte{7})
	must(t, err)
	got := make([]byte, 2)
	if n, err := r.Read(got); n != 1 || got[0] != 7 {
		t.Errorf("read %v, %v", got[:n], err)
	}
}
