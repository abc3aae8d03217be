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
// other processes take.
func bounded(t *testing.T, limit time.Duration, f func()) {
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
	cpu, bytes := used()
	cpu, bytes = cpu-cpuBefore, bytes-bytesBefore
	if t.Logf("%v of CPU time, %d MiB allocated", cpu, bytes>>20); cpu > limit || bytes > hostileBytes {
		t.Errorf("the limits are %v and %d MiB", limit, hostileBytes>>20)
	}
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
