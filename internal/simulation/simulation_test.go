package simulation

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/need"
	"tandem/internal/platform"
)

var (
	firstSeed     = flag.Uint64("first", 1, "the first seed")
	seeds         = flag.Int("seeds", 0, "how many seeds to run; 0: as many as -hours takes")
	hours         = flag.Int("hours", 1, "simulated hours, without -seeds")
	episodes      = flag.Int("episodes", 10, "faults and commands in a schedule; with fewer, a run covers more households")
	machines      = flag.Int("machines", 8, "skip households with more machines, which take much longer")
	onlyDisks     = flag.Bool("disks", false, "skip households in which no disk is copied or replaced")
	onlyUpstreams = flag.Bool("upstreams", false, "skip households without upstreams")
	onlyUpgrades  = flag.Bool("upgrades", false, "skip households without upgrades")
)

// hoursForAll is how long the first seeds take to reach each situation that TestSeeds counts.
const hoursForAll = 7

// TestMain saves CPU time: nodes mostly hand work to each other, which a second processor only
// makes dearer.
func TestMain(m *testing.M) {
	runtime.GOMAXPROCS(1)
	debug.SetGCPercent(400)
	m.Run()
}

func judge(t *testing.T, r Result) {
	t.Helper()
	for _, v := range r.Violations {
		t.Error(v)
	}
}

func TestSeeds(t *testing.T) {
	need.Slow(t)
	if *episodes < 1 {
		t.Fatalf("-episodes is %d, want at least 1", *episodes)
	}
	if *hours < 1 {
		t.Fatalf("-hours is %d, want at least 1", *hours)
	}
	var simulated time.Duration
	// Without -seeds, households whose disks are replaced have time of their own, so that they displace no others.
	total := time.Duration(*hours) * time.Hour
	left := map[bool]time.Duration{false: total * 5 / 7, true: total * 2 / 7}
	if *onlyDisks {
		left[false] = 0
	}
	var households int
	counts, cpu := map[string]int{}, cpuTime(t)
	enough := func() bool {
		if *seeds > 0 {
			return households == *seeds
		}
		return left[false] <= 0 && left[true] <= 0 || t.Failed()
	}
	for seed := *firstSeed; !enough(); seed++ {
		s := Generate(seed, *episodes)
		if len(s.Machines) > max(*machines, 2) || *onlyDisks && !hasStories(seed) || *onlyUpstreams && len(s.Upstreams) == 0 || *seeds == 0 && left[hasStories(seed)] <= 0 {
			continue
		}
		if *onlyUpgrades && !slices.ContainsFunc(s.Steps, func(s Step) bool { return s.Do == Upgrade }) {
			continue
		}
		households++
		ran := false
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			ran = true
			defer saveIfFailed(t, s, seed)
			Run(t, s, func(t *testing.T, r Result) {
				simulated += r.Simulated
				left[hasStories(seed)] -= r.Simulated
				for what, n := range r.Counts {
					counts[what] += n
				}
				t.Logf("%d machines, %v, %d of %d requests answered", len(s.Machines), r.Simulated.Round(time.Second), r.Counts[answered], r.Counts[string(Ask)])
				judge(t, r)
			})
		})
		if !ran {
			t.Fatal("choose seeds with -first and -seeds, not with -run")
		}
	}
	cpu = cpuTime(t) - cpu
	fmt.Printf("simulated %v in %d households, in %v of CPU time: %.0f s per CPU second\n", simulated.Round(time.Minute), households, cpu.Round(time.Second), simulated.Seconds()/cpu.Seconds())
	for _, what := range slices.Sorted(maps.Keys(counts)) {
		t.Logf("%5d %s", counts[what], what)
	}
	if *seeds > 0 {
		return
	}
	covered := []string{answered, keysChecked, claimsChecked, keptChecked, cablesChecked}
	if *hours >= hoursForAll {
		covered = append(covered, answeredInStages, answeredAfterMove, answeredByFirst, answeredByFallback, woken, loadsChecked, sleepChecked, preloaded, wokenAhead,
			answeredByUpstream, answeredAfterHold, revocationsChecked)
	}
	for _, what := range covered {
		if counts[what] == 0 {
			t.Errorf("the seeds cover too little: nothing counts as %s", what)
		}
	}
}

func cpuTime(t *testing.T) time.Duration {
	used, err := platform.CPUTime(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	return used
}

func saveIfFailed(t *testing.T, s Scenario, seed uint64) {
	if !t.Failed() {
		return
	}
	dir := os.Getenv(household.LogsVariable)
	if dir == "" {
		t.Logf("to keep this schedule as a test, save it in testdata:\n%s", s)
		return
	}
	path := filepath.Join(dir, fmt.Sprintf("seed-%d.json", seed))
	if err := os.WriteFile(path, []byte(s.String()), 0o644); err != nil {
		t.Fatal(err)
	}
	t.Logf("to keep this schedule as a test, copy %s to testdata", path)
}

// TestSaved runs the schedules in testdata.
func TestSaved(t *testing.T) {
	need.Slow(t)
	paths, err := filepath.Glob("testdata/*.json")
	if err != nil || len(paths) == 0 {
		t.Fatalf("no saved schedules: %v", err)
	}
	for _, path := range paths {
		name := strings.TrimSuffix(filepath.Base(path), ".json")
		t.Run(name, func(t *testing.T) {
			data, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			s, err := Parse(data)
			if err != nil {
				t.Fatal(err)
			}
			Run(t, s, judge)
		})
	}
}

func TestASeedRepeatsItsSchedule(t *testing.T) {
	sizes, actions := map[int]bool{}, map[Action]bool{}
	for seed := range uint64(200) {
		s := Generate(seed, *episodes)
		saved, err := Parse([]byte(s.String()))
		if err != nil || !reflect.DeepEqual(saved, Generate(seed, *episodes)) {
			t.Fatalf("seed %d differs after saving and generating again (%v):\n%s", seed, err, s)
		}
		sizes[len(s.Machines)] = true
		for _, step := range s.Steps {
			actions[step.Do] = true
		}
	}
	if got := slices.Sorted(maps.Keys(sizes)); !slices.Equal(got, []int{2, 3, 4, 5, 6, 7, 8}) {
		t.Errorf("households have %v machines, want 2 to 8", got)
	}
	for _, do := range []Action{Ask, Abandon, Kill, CutPower, Shutdown, Start, Reinstall, Freeze, Unplug, SlowLink, FillDisk, SetClock, Suspend,
		Pause, Drain, SetRole, Pin, Unpin, Unload, Pull, PullAll, Update, Delete, CreateKey, DeleteKey, Rotate, SetAlias, Unalias, AskAlias,
		Snapshot, RollBack, RestoreModels, LoseVolume, MountVolume, Clone, Import, RestartAlone, Remove, Recover, Set, AllowUpgrades, Upgrade, CancelUpgrade, GoBack,
		AskUpstreams, AbandonUpstreams, UnplugUpstream, FailUpstream, MendUpstream, PullCable, PlugCable} {
		if !actions[do] {
			t.Errorf("no schedule has %s", do)
		}
	}
}

func TestLaterSeedsConcernTheDefaultModel(t *testing.T) {
	missing := []Action{SetDefault, RemoveCopy, UpgradeFrom6, UpgradeFrom7}
	for seed := range uint64(50) {
		for _, step := range Generate(firstDefaultSeed+seed, 1).Steps {
			missing = slices.DeleteFunc(missing, func(do Action) bool { return do == step.Do })
		}
	}
	if len(missing) > 0 {
		t.Errorf("no schedule has %v", missing)
	}
}

func TestEachCommandMeetsAFullDisk(t *testing.T) {
	met := map[Action]bool{}
	for seed := range uint64(200) {
		for _, step := range Generate(firstUpkeepSeed+seed, 1).Steps {
			met[step.Do] = met[step.Do] || step.FullDisk
		}
	}
	for do := range new(world).commandsFor(nil, nil, Step{}) {
		if !met[do] {
			t.Errorf("no schedule has %s on a full disk", do)
		}
	}
}
