package llama

import (
	"testing"

	"tandem/internal/need"
	"tandem/node/engine/stagetest"
)

func TestStages(t *testing.T) {
	need.Long(t)
	stagetest.Run(t, Driver(), "qwen35", "qwen35moe", "gemma4")
}
func TestGroups(t *testing.T) {
	stagetest.RunGroups(t, Driver(), driver{}, false, "qwen35", "qwen35moe", "gemma4")
}
func TestStagesOfTrainedModel(t *testing.T) { stagetest.RunTrained(t, Driver()) }
func TestCorrections(t *testing.T)          { stagetest.RunCorrections(t, Driver()) }
func BenchmarkStages(b *testing.B)          { stagetest.Overhead(b, Driver()) }
