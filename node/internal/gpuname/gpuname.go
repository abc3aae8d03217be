// Package gpuname finds the GPUs that an owner means by a name, a number or a UUID.
package gpuname

import (
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"tandem/node/internal/layout"
)

// Card is a GPU as nvidia-smi lists it. Its numbers follow the bus, while CUDA's begin with the fastest card.
type Card struct{ Number, UUID, Bus string }

var (
	number   = regexp.MustCompile(`^(?:gpu[ :]?)?(\d+)$`)
	cardLine = regexp.MustCompile(`(?m)^(\d+), (GPU-[0-9a-f-]+), [0-9A-Fa-f]*([0-9A-Fa-f]{4}:[0-9A-Fa-f:.]+)\r?$`)
)

// queryTimeout bounds nvidia-smi, which hangs with its GPU.
const queryTimeout = 10 * time.Second

// NVIDIA asks nvidia-smi once. It returns nil if that fails.
var NVIDIA = sync.OnceValue(func() []Card {
	ctx, cancel := context.WithTimeout(context.Background(), queryTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "nvidia-smi", "--query-gpu=index,uuid,pci.bus_id", "--format=csv,noheader")
	cmd.WaitDelay = time.Second
	text, _ := cmd.Output() // numbers then follow the engine's names
	return parseCards(string(text))
})

func parseCards(text string) (cards []Card) {
	for _, found := range cardLine.FindAllStringSubmatch(text, -1) {
		cards = append(cards, Card{Number: found[1], UUID: found[2], Bus: found[3]})
	}
	return cards
}

// Resolve returns the names of the GPUs that a value means, in any case of letters: "CUDA1" or "cuda:1",
// "1" or "GPU1", a UUID or its start, or words of a card's model such as "3060" or "rtx3060", which mean
// all such cards. "CPU" means none.
func Resolve(value string, gpus []layout.Device, nvidia func() []Card) (names []string, ok bool) {
	value = strings.ToLower(strings.TrimSpace(value))
	if value == "cpu" {
		return nil, true
	}
	rules := []func(layout.Device) bool{
		func(d layout.Device) bool { return joined(strings.ToLower(d.Name)) == joined(value) },
		func(d layout.Device) bool { return hasNumberOrUUID(d, value, gpus, nvidia) },
		func(d layout.Device) bool { return hasWords(d.Description, value) },
		func(d layout.Device) bool { return hasJoinedWords(d.Description, value) },
	}
	for _, matches := range rules {
		for _, d := range gpus {
			if matches(d) {
				names = append(names, d.Name)
			}
		}
		if names != nil {
			return names, true
		}
	}
	return nil, false
}

// hasNumberOrUUID goes by nvidia-smi if that knows any of the GPUs, and else by the number in a name.
func hasNumberOrUUID(d layout.Device, value string, gpus []layout.Device, nvidia func() []Card) bool {
	isUUID := strings.HasPrefix(value, "gpu-")
	if digits := number.FindStringSubmatch(value); digits != nil {
		value = digits[1]
	} else if !isUUID {
		return false
	}
	cardOf := func(d layout.Device) int {
		return slices.IndexFunc(nvidia(), func(c Card) bool { return strings.EqualFold(c.Bus, d.ID) })
	}
	if i := cardOf(d); i >= 0 {
		card := nvidia()[i]
		return card.Number == value || isUUID && strings.HasPrefix(strings.ToLower(card.UUID), value)
	}
	listed := slices.ContainsFunc(gpus, func(other layout.Device) bool { return cardOf(other) >= 0 })
	return !listed && strings.TrimRight(d.Name, "0123456789")+value == d.Name
}

func hasWords(description, words string) bool {
	spaced := func(text string) string { return " " + strings.Join(strings.Fields(strings.ToLower(text)), " ") + " " }
	return words != "" && strings.Contains(spaced(description), spaced(words))
}

// hasJoinedWords is hasWords for words that are run together, or joined by punctuation.
func hasJoinedWords(description, value string) bool {
	value = joined(value)
	words := strings.FieldsFunc(strings.ToLower(description), isSeparator)
	for first := range words {
		for last := first; last < len(words); last++ {
			if strings.Join(words[first:last+1], "") == value {
				return true
			}
		}
	}
	return false
}

func joined(text string) string { return strings.Join(strings.FieldsFunc(text, isSeparator), "") }

func isSeparator(r rune) bool { return strings.ContainsRune(" :-_", r) }

// List names what Resolve accepts, for an error message.
func List(gpus []layout.Device) string {
	var names []string
	for _, d := range gpus {
		names = append(names, fmt.Sprintf("%s (%s)", d.Name, d.Description))
	}
	slices.Sort(names)
	return strings.Join(append(names, "CPU"), ", ")
}
