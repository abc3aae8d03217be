package simulation

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tandem/internal/activity"
	"tandem/internal/household"
	"tandem/internal/need"
	"tandem/node"
)

// A short question takes 1.7 s on the server, 2.8 s on the desktop's CPU and 0.6 s on its GPU. The
// server meets the latency targets, so routing finds no load worth its time.
var (
	slowServer = Machine{Name: "server", MemoryMiB: 512, StepMs: 48, LoadSeconds: 15, Gigabits: 1}
	gamingPC   = Machine{Name: "desk", MemoryMiB: 512, GPUMiB: 384, StepMs: 80, LoadSeconds: 15, Gigabits: 1}
)

// onGPU is a time that only the GPU reaches.
const onGPU = time.Second

// withChat runs a test on machines, some of which have the model "chat".
func withChat(t *testing.T, machines []Machine, on []string, test func(t *testing.T, w *world, chat *model)) {
	household.Run(t, func(t *testing.T, h *household.House) {
		w := &world{t: t, house: h, result: Result{Counts: map[string]int{}}}
		machines = slices.Clone(machines)
		for i := range machines { // otherwise a node starts with "chat"
			machines[i].Flags = "--model " + h.Tiny
		}
		w.setUp(Scenario{Machines: machines, Models: []Model{{Name: "chat", Layers: 3, On: on}}})
		test(t, w, w.model("chat"))
		judge(t, w.result)
	})
}

// converse asks questions with pauses between them, and returns the last one's time and node.
func (w *world) converse(m *model, questions int, pause time.Duration) (took time.Duration, node string) {
	for i := range questions {
		time.Sleep(pause)
		if took, node = w.askBriefly(w.nodes[0], m, i); node == "" {
			w.t.Fatalf("question %d has no answer", i)
		}
	}
	return took, node
}

// untilOnGPU is converse for at most three minutes, which outlasts a node's look at its GPU.
func (w *world) untilOnGPU(m *model) (took time.Duration, node string) {
	for end := time.Now().Add(3 * time.Minute); (took == 0 || took > onGPU) && time.Now().Before(end); {
		took, node = w.converse(m, 1, 2*workPause)
	}
	return took, node
}

func (n *host) loadsOf(m *model) []household.Load {
	return slices.DeleteFunc(n.Loads(), func(l household.Load) bool { return !strings.HasSuffix(l.Options.Path, m.digests[0]) })
}

func (w *world) loadsOf(m *model) (count int) {
	for _, n := range w.nodes {
		count += len(n.loadsOf(m))
	}
	return count
}

func (n *host) hasLoaded(m *model) bool {
	return slices.ContainsFunc(n.status().Models, func(loaded node.ModelStatus) bool { return strings.HasPrefix(loaded.Name, m.Name) })
}

// fasterPlace is the node's warning of one, or "".
func (n *host) fasterPlace() string {
	all := n.status().Warnings
	if i := slices.IndexFunc(all, func(w node.Warning) bool { return w.Code == "faster_place" }); i >= 0 {
		return all[i].Message + "; " + all[i].Remedy
	}
	return ""
}

// The invariant NoIdleGPU meets both ways in which a model misses a GPU. Nodes start with m1.
func TestSteadyWorkFindsTheGPU(t *testing.T) {
	pc := gamingPC
	pc.LoadSeconds = 8
	for name, c := range map[string]struct {
		machines []Machine
		actions  []Action
	}{
		"after a game":              {[]Machine{pc}, []Action{StartGame, Ask, EndGame, Work}},
		"of a machine that was off": {[]Machine{slowServer, gamingPC}, []Action{Shutdown, Ask, Start, Work}},
	} {
		t.Run(name, func(t *testing.T) {
			on := slices.Compact([]string{c.machines[0].Name, "desk"})
			s := Scenario{Machines: c.machines, Models: []Model{{Name: "m1", Layers: 1, On: on}, {Name: "m2", Layers: 3, On: on}}}
			for _, do := range c.actions {
				s.Steps = append(s.Steps, Step{AfterMs: grace.Milliseconds(), Do: do, Node: "desk", Model: "m2"})
			}
			Run(t, s, func(t *testing.T, r Result) {
				if judge(t, r); r.Counts[workMoved] != 1 {
					t.Error("the work did not begin in a slow place and leave it")
				}
			})
		})
	}
}

func TestAModelReturnsToTheGPUInAPause(t *testing.T) {
	withChat(t, []Machine{gamingPC}, []string{"desk"}, func(t *testing.T, w *world, chat *model) {
		desk := w.nodes[0]
		w.setGame(desk, true)
		if took, _ := w.converse(chat, 2, 40*time.Second); took < onGPU || desk.fasterPlace() != "" {
			t.Fatalf("during the game, a request takes %v, and the status says %q", took, desk.fasterPlace())
		}
		w.setGame(desk, false)
		w.converse(chat, 1, 40*time.Second)
		time.Sleep(5 * time.Second)
		if warning := desk.fasterPlace(); !strings.Contains(warning, "all 4 layers on GPU0") {
			t.Errorf("after the game, the status says %q", warning)
		}
		for range 3 {
			if took, _ := w.converse(chat, 1, 40*time.Second); took > 4*time.Second {
				t.Errorf("a request has waited for the move: %v", took)
			}
		}
		if took, _ := w.converse(chat, 1, 40*time.Second); took > onGPU || len(desk.loadsOf(chat)) != 2 || desk.fasterPlace() != "" {
			t.Errorf("a request takes %v after %d loads, and the status says %q", took, len(desk.loadsOf(chat)), desk.fasterPlace())
		}
	})
}

func TestAModelMovesUnderWorkWithoutPauses(t *testing.T) {
	withChat(t, []Machine{gamingPC}, []string{"desk"}, func(t *testing.T, w *world, chat *model) {
		desk := w.nodes[0]
		w.setGame(desk, true)
		w.converse(chat, 1, 0)
		w.setGame(desk, false)
		var clients sync.WaitGroup
		for range 2 {
			clients.Go(func() {
				for i, end := 0, time.Now().Add(2*time.Minute); time.Now().Before(end); i++ {
					if _, node := w.askBriefly(desk, chat, i); node == "" {
						t.Error("a request was dropped")
						return
					}
				}
			})
		}
		clients.Wait()
		if took, _ := w.converse(chat, 1, 0); took > onGPU || len(desk.loadsOf(chat)) != 2 {
			t.Errorf("a request takes %v after %d loads", took, len(desk.loadsOf(chat)))
		}
	})
}

func TestAMoveDoesNotStallRequestsBehindALongResponse(t *testing.T) {
	withChat(t, []Machine{gamingPC}, []string{"desk"}, func(t *testing.T, w *world, chat *model) {
		desk := w.nodes[0]
		w.setGame(desk, true)
		w.converse(chat, 1, 0)
		w.setGame(desk, false)
		var long sync.WaitGroup
		long.Go(func() {
			path, body := query{user: "Write a book.", tokens: 3000}.request(chat.Model)
			if _, failure := w.request(desk, ownerKey, path, body).result(); failure != nil {
				t.Errorf("the long response failed: %v", failure)
			}
		})
		for end := time.Now().Add(4 * time.Minute); time.Now().Before(end); {
			if took, _ := w.converse(chat, 1, 0); took > 50*time.Second {
				t.Errorf("a short request took %v", took)
			}
		}
		long.Wait()
		if took, _ := w.untilOnGPU(chat); took > onGPU {
			t.Errorf("after the long response, a request takes %v", took)
		}
	})
}

func TestAMoveKeepsTheKeepAlive(t *testing.T) {
	withChat(t, []Machine{gamingPC}, []string{"desk"}, func(t *testing.T, w *world, chat *model) {
		desk := w.nodes[0]
		w.setGame(desk, true)
		w.converse(chat, 1, 0)
		w.setGame(desk, false)
		for i := 0; i < 10 && len(desk.loadsOf(chat)) == 1; i++ {
			w.admin(desk, "/api/generate", object{"model": "chat", "prompt": fmt.Sprint(i), "keep_alive": "3m", "options": object{"num_predict": workTokens}})
			time.Sleep(40 * time.Second)
		}
		time.Sleep(3 * time.Minute)
		if loads := len(desk.loadsOf(chat)); loads != 2 || desk.hasLoaded(chat) {
			t.Errorf("after %d loads and its keep-alive, the node has %+v", loads, desk.status().Models)
		}
	})
}

func TestAnEmbedderReturnsToTheGPU(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		w, pc := &world{t: t, house: h, result: Result{Counts: map[string]int{}}}, gamingPC
		pc.Flags = "--model " + h.Tiny
		w.setUp(Scenario{Machines: []Machine{pc}, Models: []Model{{Name: "index", Layers: 3, Embedder: true, On: []string{"desk"}}}})
		desk, index := w.nodes[0], w.model("index")
		embed := func(documents int) (took time.Duration) {
			for i := range documents {
				time.Sleep(workPause)
				began := time.Now()
				if r := w.admin(desk, "/v1/embeddings", object{"model": "index", "input": strings.Repeat(fmt.Sprint("Page ", i, ". "), 50)}); !r.ok() {
					t.Fatal(r)
				}
				took = time.Since(began)
			}
			return took
		}
		w.setGame(desk, true)
		slow := embed(10)
		w.setGame(desk, false)
		if fast := embed(40); fast > slow/2 || len(desk.loadsOf(index)) != 2 {
			t.Errorf("a document takes %v during the game and %v after it, with %d loads", slow, fast, len(desk.loadsOf(index)))
		}
		judge(t, w.result)
	})
}

// The pin is on the server, whose CPU is all that it has, or on the desktop during a game.
func TestAPinnedModelGetsTheGPUAndKeepsItsPin(t *testing.T) {
	for pinned, machines := range map[string][]Machine{"server": {slowServer, gamingPC}, "desk": {gamingPC}} {
		t.Run(pinned, func(t *testing.T) {
			withChat(t, machines, slices.Compact([]string{pinned, "desk"}), func(t *testing.T, w *world, chat *model) {
				home, desk := w.host(pinned), w.host("desk")
				w.setGame(desk, true)
				if r := w.admin(home, "/admin/models/pin", object{"model": "chat", "nodes": []string{pinned}}); !r.ok() {
					t.Fatal(r)
				}
				time.Sleep(grace)
				w.converse(chat, 1, 0)
				w.setGame(desk, false)
				if took, node := w.untilOnGPU(chat); node != "desk" || took > onGPU {
					t.Errorf("%s answers in %v", node, took)
				}
				time.Sleep(7 * time.Minute) // longer than the keep-alive
				if loads := w.loadsOf(chat); !home.hasLoaded(chat) || loads != 2 {
					t.Errorf("after %d loads, the pin's node has %+v", loads, home.status().Models)
				}
			})
		})
	}
}

// Each case keeps the model on the server for a while, and then lets it go.
func TestAModelMovesToAFasterNodeOnlyIfThatIsFree(t *testing.T) {
	type step func(*world, *host)
	command := func(do Action) step {
		return func(w *world, desk *host) { w.command(desk, Step{Do: do, Node: "desk", Model: "chat"})() }
	}
	game := func(on bool) step { return func(w *world, desk *host) { w.setGame(desk, on) } }
	removeAndRestart := func(w *world, desk *host) {
		if r := w.send(desk, http.MethodDelete, ownerKey, "/api/delete", object{"model": "chat"}); !r.ok() {
			w.t.Fatal(r)
		}
		desk.Restart()
	}
	for name, c := range map[string]struct {
		sleepMinutes   int
		block, release step
	}{
		"game":  {0, game(true), game(false)},
		"pause": {0, command(Pause), command(Unpause)},
		"rm":    {0, removeAndRestart, command(Pull)},
		"sleep": {2, func(*world, *host) { time.Sleep(3 * time.Minute) }, func(_ *world, desk *host) { desk.Resume() }},
	} {
		t.Run(name, func(t *testing.T) {
			pc := gamingPC
			pc.SleepMinutes = c.sleepMinutes
			withChat(t, []Machine{slowServer, pc}, []string{"server"}, func(t *testing.T, w *world, chat *model) {
				server, desk := w.nodes[0], w.nodes[1]
				w.admin(server, "/api/generate", object{"model": "chat"})
				w.pull(desk, chat)
				c.block(w, desk)
				if _, node := w.converse(chat, 5, workPause); node != "server" || len(desk.loadsOf(chat))+len(desk.Wakes()) > 0 {
					t.Fatalf("%s answers; the desktop has had %d loads and %d wakes", node, len(desk.loadsOf(chat)), len(desk.Wakes()))
				}
				c.release(w, desk)
				if took, node := w.untilOnGPU(chat); node != "desk" || took > onGPU || len(desk.loadsOf(chat)) != 1 {
					t.Errorf("%s answers in %v, after %d loads on the desktop", node, took, len(desk.loadsOf(chat)))
				}
			})
		})
	}
}

func TestAFasterNodeGetsTheFileAndTheStatusSaysSo(t *testing.T) {
	withChat(t, []Machine{slowServer, gamingPC}, []string{"server"}, func(t *testing.T, w *world, chat *model) {
		server := w.nodes[0]
		warned := ""
		for i := 0; i < 8 && warned == ""; i++ {
			w.converse(chat, 1, 0)
			for range 20 {
				time.Sleep(250 * time.Millisecond)
				warned += server.fasterPlace()
			}
		}
		if !strings.Contains(warned, "a faster place is free for chat") || !strings.Contains(warned, "--nodes desk") {
			t.Errorf("the status says %q", warned)
		}
		if took, node := w.untilOnGPU(chat); node != "desk" || took > onGPU || server.fasterPlace() != "" {
			t.Errorf("%s answers in %v, and the status says %q", node, took, server.fasterPlace())
		}
	})
}

// The server's CPU is faster than the desktop's, so the model leaves the desktop during the game.
func TestAModelReturnsToTheNodeThatAGameHadSlowed(t *testing.T) {
	withChat(t, []Machine{slowServer, gamingPC}, []string{"server", "desk"}, func(t *testing.T, w *world, chat *model) {
		desk := w.nodes[1]
		w.setGame(desk, true)
		for _, n := range w.nodes {
			w.admin(n, "/api/generate", object{"model": "chat"})
		}
		time.Sleep(2 * time.Minute) // both measure themselves
		if _, node := w.converse(chat, 5, workPause); node != "server" {
			t.Fatalf("%s answers during the game", node)
		}
		w.setGame(desk, false)
		if _, node := w.untilOnGPU(chat); node != "desk" || len(desk.loadsOf(chat)) != 2 {
			t.Errorf("%s answers after the game, and %d loads on the desktop", node, len(desk.loadsOf(chat)))
		}
	})
}

// Each evening has two games, and a chat that begins during the first. The machines are off by day.
// A move counts with its whole load, although few requests wait for that.
func TestAWeekOfGames(t *testing.T) {
	need.Long(t)
	defer func(period time.Duration) { activity.RestPeriod = period }(activity.RestPeriod)
	activity.RestPeriod = 10 * time.Second
	for name, machines := range map[string][]Machine{"alone": {gamingPC}, "with a server": {slowServer, gamingPC}} {
		t.Run(name, func(t *testing.T) {
			withChat(t, machines, slices.Compact([]string{machines[0].Name, "desk"}), func(t *testing.T, w *world, chat *model) {
				random := rand.New(rand.NewPCG(1, 0))
				var saved, cost time.Duration
				for day := range 7 {
					s, c := w.evening(chat, random, day)
					saved += s
					cost += c
				}
				t.Logf("moves saved %v and cost %v", saved.Round(time.Second), cost)
				if saved <= cost {
					t.Error("moves must save more than they cost")
				}
			})
		})
	}
}

// evening returns what its requests saved against those of the first game, and the time of its moves.
func (w *world) evening(chat *model, random *rand.Rand, day int) (saved, cost time.Duration) {
	desk := w.host("desk")
	chatFor := func(minutes int) (times []time.Duration) {
		for end := time.Now().Add(time.Duration(minutes+random.IntN(minutes)) * time.Minute); time.Now().Before(end); {
			took, _ := w.converse(chat, 1, time.Duration(5+random.IntN(60))*time.Second)
			times = append(times, took)
		}
		return times
	}
	for _, n := range w.nodes {
		w.changeProcess(n, Shutdown)
	}
	time.Sleep(23 * time.Hour)
	w.setGame(desk, true)
	for _, n := range w.nodes {
		w.changeProcess(n, Start)
	}
	time.Sleep(grace)
	w.converse(chat, 1, 0)
	first := w.loadsOf(chat)
	slow := slices.Min(chatFor(5))
	var later []time.Duration
	for _, playing := range []bool{false, true, false} {
		w.setGame(desk, playing)
		later = append(later, chatFor(6)...)
	}
	for _, took := range later {
		saved += slow - took
	}
	// It may go from the desktop's CPU to the server, and from there to the GPU, which it never leaves.
	moves := w.loadsOf(chat) - first
	if last := later[len(later)-1]; moves < 1 || moves > len(w.nodes) || last > onGPU {
		w.t.Errorf("day %d: after %d moves, a request takes %v", day, moves, last)
	}
	return saved, time.Duration(moves*gamingPC.LoadSeconds) * time.Second
}
