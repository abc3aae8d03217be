package platform

import "testing"

func TestFastestCores(t *testing.T) {
	for classes, want := range map[string]int{"": 0, "0000": 4, "110000": 2, "0012": 1} {
		var records []byte
		for _, class := range classes {
			record := make([]byte, 48)
			record[4], record[9] = 48, byte(class-'0')
			records = append(records, record...)
		}
		if got := fastestCores(records); got != want {
			t.Errorf("efficiency classes %q: %d cores, want %d", classes, got, want)
		}
	}
}
