package grammar

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"
)

// hostileBytes bounds what one schema or grammar may allocate in all.
const hostileBytes = 1 << 30

// bounded fails if f allocates more than hostileBytes or uses more than limit of CPU time.
// The latter finds loops that the work budget does not count, and leaves out the time that
// other processes take. On a slow processor, the limit grows in proportion.
func bounded(t *testing.T, limit time.Duration, f func()) {
	t.Helper()
	cpu, bytes := costOf(t, f)
	t.Logf("%v of CPU time, %d MiB allocated", cpu, bytes>>20)
	if cpu > limit {
		reference, _ := costOf(t, referenceWork)
		limit = time.Duration(float64(limit) * max(1, float64(reference)/float64(referenceTime)))
	}
	if cpu > limit || bytes > hostileBytes {
		t.Errorf("the limits are %v and %d MiB", limit, hostileBytes>>20)
	}
}

// referenceTime is what referenceWork takes on the kind of processor that hostileTime is meant for.
const referenceTime = hostileTime / 10

// referenceWork formats, hashes and allocates, as this package does, but uses none of its code.
func referenceWork() {
	for range 3 {
		names := map[string]int{}
		for i := range 100_000 {
			names[fmt.Sprint("rule-", i)] = i
		}
	}
}

func costOf(t *testing.T, f func()) (cpu time.Duration, bytes uint64) {
	t.Helper()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	used := func() (time.Duration, uint64) {
		cpu, err := threadTime()
		if err != nil {
			t.Fatal(err)
		}
		var memory runtime.MemStats
		runtime.ReadMemStats(&memory)
		return cpu, memory.TotalAlloc
	}
	cpuBefore, bytesBefore := used()
	f()
	cpu, bytes = used()
	return cpu - cpuBefore, bytes - bytesBefore
}

// propertySchemas is the number of random schemas.
func propertySchemas() int {
	if testing.Short() {
		return 40
	}
	return propertySchemasMax
}

func TestHugeObjectsAreRefusedEarly(t *testing.T) {
	var many strings.Builder
	for i := range 40_000 {
		fmt.Fprintf(&many, `"%x":{},`, i)
	}
	for name, schema := range map[string]string{
		"many properties": `{"properties":{` + many.String() + `"z":{}}}`,
		"a long name":     `{"properties":{"` + strings.Repeat("a", 200_000) + `":{}},"additionalProperties":true}`,
	} {
		b := NewBuilder()
		if _, err := b.Schema([]byte(schema)); err == nil || !strings.Contains(err.Error(), "its grammar has more than") || len(b.names) > MaxGrammarRules {
			t.Errorf("%s: %v, after %d rules", name, err, len(b.names))
		}
	}
}
