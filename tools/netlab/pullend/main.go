// Pullend is one end of a transfer that tools/netlab/transfer.py measures. The script also compiles
// it in the last release's source, so all files but cable.go may use only what that release exports.
//
//	pullend pull|cable|tcp|cipher holder|puller HOST
//
// Each end prints a line for the other, and reads the other's. The puller then transfers all blocks
// once, compares them and prints "ready". It reads a number of seconds, repeats the transfer for that
// long, and prints the bytes that it moved. Both exit at the end of their input.
package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"time"

	"tandem/internal/platform"
	"tandem/xfer"
)

// The KV of 4,096 tokens of SmolLM2-135M.
const (
	blocks      = 64
	blockTokens = 64
	layers      = 30
	rowValues   = 192
	blockBytes  = blockTokens * layers * 2 * rowValues * 2
)

// method is a way to move the blocks.
type method interface {
	hold(host string, payloads [][]byte) (address string, err error)
	connect(host, address string, into [][]byte) (transfer func() error, err error)
}

var methods = map[string]method{"pull": kvPull{xfer.Listen}, "tcp": floor{}, "cipher": floor{encrypt: true}}

func main() {
	roles := map[string]func(method, string) error{"holder": runHolder, "puller": runPuller}
	if len(os.Args) != 4 || methods[os.Args[1]] == nil || roles[os.Args[2]] == nil {
		log.Fatal("usage: pullend pull|cable|tcp|cipher holder|puller HOST")
	}
	if err := roles[os.Args[2]](methods[os.Args[1]], os.Args[3]); err != nil {
		log.Fatal(err)
	}
	_, _ = io.Copy(io.Discard, os.Stdin) // the script reads the CPU time of the live process
}

// allocate returns memory for all blocks in huge pages, which a node's arena and numpy also ask for.
func allocate() []byte {
	memory := make([]byte, blocks*blockBytes)
	platform.AdviseHugePages(memory)
	return memory
}

// pattern is the content of all blocks: finite f16 values, with a period that divides no buffer.
func pattern() []byte {
	const period = 61
	memory := allocate()
	for i := range period {
		memory[i] = byte(i)
	}
	for filled := period; filled < len(memory); {
		filled += copy(memory[filled:], memory[:filled])
	}
	return memory
}

func split(memory []byte) [][]byte { return slices.Collect(slices.Chunk(memory, blockBytes)) }

func runHolder(m method, host string) error {
	address, err := m.hold(host, split(pattern()))
	if err != nil {
		return err
	}
	fmt.Println(address)
	return nil
}

func runPuller(m method, host string) error {
	fmt.Println(host)
	var address string
	if _, err := fmt.Scanln(&address); err != nil {
		return fmt.Errorf("read the holder's address: %w", err)
	}
	memory := allocate()
	transfer, err := m.connect(host, address, split(memory))
	if err != nil {
		return err
	}
	if err := transfer(); err != nil {
		return err
	}
	if !bytes.Equal(memory, pattern()) {
		return errors.New("the received blocks differ from the holder's")
	}
	fmt.Println("ready")

	var seconds float64
	if _, err := fmt.Scanln(&seconds); err != nil {
		return fmt.Errorf("read the duration: %w", err)
	}
	moved := 0
	for start := time.Now(); time.Since(start).Seconds() < seconds; moved += len(memory) {
		if err := transfer(); err != nil {
			return err
		}
	}
	fmt.Println(moved)
	return nil
}
