package sim

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Limits on what is read of a trace. A request of tokensMax would take 1.3 TB of KV with
// a model of 8 billion parameters.
const (
	lineBytesMax    = 1 << 20
	headBytes       = 64 << 10 // searched for the format and the CSV header
	headLines       = 100
	requestsMax     = 10_000_000
	tokensMax       = 10_000_000
	traceBlockCount = 1 << 16
	secondsMax      = 100 * 365 * 24 * 3600 // clocks may count from 1970
)

// Arrival is a request of a trace.
type Arrival struct {
	At            time.Duration // since the first one
	Input, Output int           // tokens
	// Blocks name the blocks of the prompt; equal leading names are a shared prefix.
	// Nil: nothing is known of it.
	Blocks []uint64
}

// Formats are the names of what Read reads.
func Formats() []string { return []string{"mooncake", "tandem", "azure", "burstgpt"} }

// Detect returns the format of a trace from its first lines; "" if it is none.
func Detect(head string) string {
	head = strings.TrimPrefix(head, "\ufeff")
	if strings.HasPrefix(strings.TrimLeft(head, "[ \t\r\n"), "{") {
		if strings.Contains(strings.ToLower(head), `"input_tokens"`) {
			return "tandem"
		}
		return "mooncake"
	}
	// A partial match is enough: the format's reader then names the missing column.
	azure, burstGPT := findHeader(head, azureColumns).matches, findHeader(head, burstGPTColumns).matches
	switch {
	case azure > burstGPT:
		return "azure"
	case burstGPT > azure || strings.HasPrefix(head, "Timestamp,"):
		return "burstgpt"
	}
	return ""
}

// Read reads a trace of a named format, or (format "") of the one that its first lines
// show. It may be gzipped. blockTokens is the size of its blocks, if it names them.
func Read(r io.Reader, format string) (arrivals []Arrival, blockTokens int, err error) {
	if r, err = decompress(r); err != nil {
		return nil, 0, err
	}
	in := bufio.NewReaderSize(decodeText(r), headBytes)
	if format == "" {
		head, err := in.Peek(headBytes)
		if err != nil && len(head) == 0 {
			return nil, 0, fmt.Errorf("the trace is empty: %w", err)
		}
		if format = Detect(string(head)); format == "" {
			return nil, 0, fmt.Errorf("unknown trace format: it begins with %.40q; supported: %s", head, strings.Join(Formats(), ", "))
		}
	}
	switch strings.ToLower(format) {
	case "mooncake":
		arrivals, err = ReadMooncake(in)
		arrivals, blockTokens = spread(arrivals), 512 // its clock goes by 3 s
	case "tandem":
		arrivals, blockTokens, err = ReadLog(in)
	case "azure":
		arrivals, err = ReadAzure(in)
	case "burstgpt":
		arrivals, err = ReadBurstGPT(in)
		arrivals = spread(arrivals) // its clock goes by 1 s
	default:
		return nil, 0, fmt.Errorf("trace format %.32q; allowed are %s", format, strings.Join(Formats(), ", "))
	}
	if err == nil && len(arrivals) == 0 {
		err = errors.New("the trace has no requests")
	}
	return arrivals, blockTokens, err
}

// ordered puts arrivals in order of time and lets the first one be at 0.
func ordered(list []Arrival) []Arrival {
	slices.SortStableFunc(list, func(a, b Arrival) int { return cmp.Compare(a.At, b.At) })
	if len(list) > 0 && list[0].At != 0 {
		first := list[0].At
		for i := range list {
			list[i].At -= first
		}
	}
	return list
}

// ReadMooncake reads lines of JSON with timestamp (ms), input_length, output_length
// and hash_ids of 512 tokens each.
func ReadMooncake(r io.Reader) ([]Arrival, error) {
	var out []Arrival
	err := jsonRecords(r, func(text []byte) error {
		var line struct {
			Timestamp float64   `json:"timestamp"`
			Input     jsonCount `json:"input_length"`
			Output    jsonCount `json:"output_length"`
			Hashes    []uint64  `json:"hash_ids"`
		}
		if err := json.Unmarshal(text, &line); err != nil {
			return err
		}
		at, err := seconds("timestamp", line.Timestamp/1000)
		if err != nil {
			return err
		}
		a := Arrival{At: at, Input: int(line.Input), Output: int(line.Output), Blocks: line.Hashes}
		out = append(out, a)
		return check(a, len(out))
	})
	return ordered(out), err
}

// logLine is a line of tandem's own request log: what `node sim` needs to play a day
// again. docs/simulator.md describes it; what it does not know it skips, as a log may
// tell more.
type logLine struct {
	At          *float64  `json:"at"` // s, of any clock
	Model       string    `json:"model,omitempty"`
	Input       jsonCount `json:"input_tokens"`
	Output      jsonCount `json:"output_tokens"`
	BlockTokens int       `json:"block_tokens,omitempty"`
	Blocks      []string  `json:"blocks,omitempty"` // names of the prompt's blocks, chained
	Outcome     string    `json:"outcome,omitempty"`
}

// ReadLog reads tandem's own request log, lines of JSON. blockTokens is 0 if no line
// names blocks.
func ReadLog(r io.Reader) (out []Arrival, blockTokens int, err error) {
	names := map[string]uint64{}
	err = jsonRecords(r, func(text []byte) error {
		var line logLine
		if err := json.Unmarshal(text, &line); err != nil {
			return err
		}
		if line.Input == 0 && line.Outcome != "" {
			return nil // it was refused before it had a prompt
		}
		if line.At == nil {
			return errors.New(`"at" is missing: seconds, of any clock`)
		}
		at, err := seconds("at", *line.At)
		if err != nil {
			return err
		}
		a := Arrival{At: at, Input: int(line.Input), Output: int(line.Output)}
		if len(line.Blocks) > 0 {
			if line.BlockTokens < 1 || line.BlockTokens > blockTokMax || blockTokens != 0 && line.BlockTokens != blockTokens {
				return fmt.Errorf(`"block_tokens" is %d; allowed are 1 to %d, and all lines must have the same`, line.BlockTokens, blockTokMax)
			}
			blockTokens = line.BlockTokens
			a.Blocks = make([]uint64, len(line.Blocks))
			for i, name := range line.Blocks {
				if _, ok := names[name]; !ok {
					names[strings.Clone(name)] = uint64(len(names))
				}
				a.Blocks[i] = names[name]
			}
		}
		out = append(out, a)
		return check(a, len(out))
	})
	return ordered(out), blockTokens, err
}

// WriteLog writes arrivals as tandem's own request log.
func WriteLog(w io.Writer, list []Arrival, blockTokens int) error {
	out := bufio.NewWriter(w)
	enc := json.NewEncoder(out)
	for _, a := range list {
		at := a.At.Seconds()
		line := logLine{At: &at, Input: jsonCount(a.Input), Output: jsonCount(a.Output)}
		if a.Blocks != nil {
			line.BlockTokens = blockTokens
			for _, b := range a.Blocks {
				line.Blocks = append(line.Blocks, strconv.FormatUint(b, 36))
			}
		}
		if err := enc.Encode(line); err != nil {
			return err
		}
	}
	return out.Flush()
}

// ReadAzure reads CSV with the columns TIMESTAMP, ContextTokens, GeneratedTokens.
func ReadAzure(r io.Reader) ([]Arrival, error) {
	var out []Arrival
	var first time.Time
	times := timeParser{column: azureColumns[0]}
	err := csvRecords(r, azureColumns, func(f []string) error {
		at, err := times.parse(f[0])
		if err != nil {
			return err
		}
		if len(out) == 0 {
			first = at
		}
		since, err := seconds("TIMESTAMP, since the first,", at.Sub(first).Seconds())
		if err != nil {
			return err
		}
		if math.Abs(at.Sub(first).Seconds()) < secondsMax {
			since = at.Sub(first)
		}
		a, err := counts(azureColumns, f)
		if err != nil {
			return err
		}
		a.At = since
		out = append(out, a)
		return check(a, len(out))
	})
	return ordered(out), err
}

// ReadBurstGPT reads CSV with the columns Timestamp (s), Request tokens and Response
// tokens. Rows without tokens are requests that failed; they are left out.
func ReadBurstGPT(r io.Reader) ([]Arrival, error) {
	var out []Arrival
	err := csvRecords(r, burstGPTColumns, func(f []string) error {
		since, err := parseSeconds(burstGPTColumns[0], f[0])
		if err != nil {
			return err
		}
		a, err := counts(burstGPTColumns, f)
		if err != nil {
			return err
		}
		if a.Input == 0 || a.Output == 0 {
			return nil
		}
		a.At = since
		out = append(out, a)
		return check(a, len(out))
	})
	return ordered(out), err
}

// seconds makes a time of a number; NaN is none, either.
func seconds(name string, s float64) (time.Duration, error) {
	if !(math.Abs(s) <= secondsMax) {
		return 0, fmt.Errorf("%s is %g s; allowed are up to %d", name, s, secondsMax)
	}
	return time.Duration(s * float64(time.Second)), nil
}

func check(a Arrival, requests int) error {
	switch {
	case requests > requestsMax:
		return fmt.Errorf("more than %d requests", requestsMax)
	case a.Input < 1 || a.Input > tokensMax || a.Output < 0 || a.Output > tokensMax:
		return fmt.Errorf("%d prompt and %d output tokens; allowed are at least 1 and 0, at most %d", a.Input, a.Output, tokensMax)
	case len(a.Blocks) > traceBlockCount:
		return fmt.Errorf("%d blocks; at most %d", len(a.Blocks), traceBlockCount)
	}
	return nil
}
