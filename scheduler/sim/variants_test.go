package sim_test

import (
	"bytes"
	"compress/gzip"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"golang.org/x/text/encoding/unicode"

	"tandem/scheduler/sim"
)

const (
	azureHeader = "TIMESTAMP,ContextTokens,GeneratedTokens\n"
	firstRow    = "2026-01-01 10:00:00,1200,10\n"
	secondRow   = "2026-01-01 10:00:01.5,30,4\n"
	firstJSON   = `{"timestamp":0,"input_length":1200,"output_length":10}`
	secondJSON  = `{"timestamp":1500,"input_length":30,"output_length":4}`
)

// Every variant holds the same two requests.
var traceVariants = map[string]string{
	"plain":         azureHeader + firstRow + secondRow,
	"column order":  "id,GeneratedTokens,ContextTokens,TIMESTAMP\n#1,10,1200,2026-01-01 10:00:00\n# 2,4,30,2026-01-01 10:00:01.5",
	"ISO 8601":      azureHeader + "2026-01-01T10:00:00,1200,10\n2026-01-01T15:30:01.5+05:30,30,4\n",
	"day first":     azureHeader + "31/01/2026 23:59:59,1.2E+03,10\n01/02/2026 00:00:00.5,30,4\n",
	"month first":   azureHeader + "1/31/2026 11:59:59 PM,1200,10\n2/1/2026 12:00:00.5 AM,30,4\n",
	"Unix time":     azureHeader + "1767261600,1200,10\n1767261601500,30,4\n",
	"quoted":        `"TIMESTAMP", "ContextTokens","GeneratedTokens"` + "\n" + `"2026-01-01 10:00:00","1,200",10.0` + "\n" + secondRow,
	"German Excel":  "sep=;\nTimestamp;Context Tokens;generated_tokens\n01.01.2026 10:00;1.200;10\n;;\n01.01.2026 10:00:01,5;30;4\n",
	"tabs":          strings.ReplaceAll(azureHeader+firstRow+secondRow, ",", "\t\t"),
	"title":         "Requests of the 19\" rack\n" + azureHeader + firstRow + "# restart\n" + secondRow,
	"concatenated":  azureHeader + firstRow + azureHeader + secondRow,
	"BurstGPT":      "Model;Response tokens;Request tokens;Timestamp\na;10;1200;5\na;4;30;6,5\n",
	"JSON Lines":    firstJSON + "\n" + secondJSON + "\n",
	"JSON array":    "[\n" + firstJSON + ",\n" + secondJSON + "\n]\n",
	"indented JSON": strings.ReplaceAll(firstJSON+"\n"+secondJSON, ",", ",\n  "),
	"request log":   `{"note":"` + strings.Repeat("x", 2000) + `","at":1,"input_tokens":1200.0,"output_tokens":"10"}` + "\n" + `{"at":2.5,"input_tokens":30,"output_tokens":4}`,
}

func TestTraceVariantsGiveTheSameRequests(t *testing.T) {
	want := []sim.Arrival{{Input: 1200, Output: 10}, {At: 1500 * time.Millisecond, Input: 30, Output: 4}}
	for name, text := range traceVariants {
		utf16, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text)
		var zipped bytes.Buffer
		w := gzip.NewWriter(&zipped)
		w.Write([]byte(text))
		w.Close()
		for form, file := range map[string]string{
			"LF": text, "BOM": "\ufeff" + text, "UTF-16": utf16, "gzip": zipped.String(),
			"CRLF": strings.ReplaceAll(text, "\n", "\r\n"), "CR": strings.ReplaceAll(text, "\n", "\r"),
			"blank lines": "\n \n" + strings.ReplaceAll(text, "\n", "\n\n \t\n"),
		} {
			if got, _, err := sim.Read(iotest.OneByteReader(strings.NewReader(file)), ""); err != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("%s, %s: got %+v, %v", name, form, got, err)
			}
		}
	}
}

func TestTraceErrorsNameLineAndValue(t *testing.T) {
	for _, c := range []struct{ text, want string }{
		{"\n" + azureHeader + "\n01/02/2026 10:00,1,1\n", `line 4: column TIMESTAMP: "01/02/2026 10:00" is ambiguous`},
		{azureHeader + ",1,1\n", `line 2: column TIMESTAMP: "" is not`},
		{azureHeader + "#VALUE!,1,1\n", `line 2: column TIMESTAMP: "#VALUE!"`},
		{azureHeader + "2026-01-01 10:00,1.5,1\n", `line 2: column ContextTokens: "1.5" is not a whole number`},
		{azureHeader + "2026-01-01 10:00,1,2.000\n", `column GeneratedTokens: "2.000" is ambiguous`},
		{azureHeader + `"` + strings.Repeat(firstRow, 50_000), "is a quote left open?"},
		{"TIMESTAMP;ContextTokens\n", `column "GeneratedTokens" is missing`},
		{"Timestamp;Request tokens;Response tokens\n1,500;1;1\n", `"1,500" is ambiguous`},
		{firstJSON + "\n\n{oops}\n" + secondJSON, "line 3: invalid character"},
		{firstJSON + "\n" + `{"input_length":1.5}` + "\n\n" + secondJSON, "line 2: 1.5 is not a token count"},
		{"[" + firstJSON, "not closed"},
		{"PK\x03\x04", "save it as CSV"},
	} {
		if _, _, err := sim.Read(strings.NewReader(c.text), ""); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%.80q: got %v, want %s", c.text, err, c.want)
		}
	}
}

func FuzzDetectedTrace(f *testing.F) {
	for _, text := range traceVariants {
		f.Add([]byte(text))
	}
	fuzz(f, "")
}
