package stock

import (
	"testing"

	"tandem/internal/need"
	"tandem/node/engine"
	"tandem/node/engine/llama"
	"tandem/node/engine/stagetest"
)

func TestStages(t *testing.T) {
	need.Long(t)
	stagetest.Run(t, openDriver(t))
}
func TestGraphStages(t *testing.T) {
	need.Long(t)
	stagetest.Run(t, stagetest.FromGraph(openDriver(t)))
}
func TestGraphStagesOnGPU(t *testing.T)          { stagetest.RunOnGPU(t, stagetest.FromGraph(openDriver(t))) }
func TestStagesWithExpertCache(t *testing.T)     { inBothForms(t, stagetest.RunExpertCache) }
func TestStagesLaunchNoMoreKernels(t *testing.T) { inBothForms(t, stagetest.RunKernelCount) }

func inBothForms(t *testing.T, run func(*testing.T, engine.Driver)) {
	t.Run("rewritten", func(t *testing.T) { run(t, openDriver(t)) })
	t.Run("sparse", func(t *testing.T) { run(t, stagetest.FromGraph(openDriver(t))) })
}

func TestGroups(t *testing.T) {
	need.Long(t)
	defer func() { exactAttention = false }()
	for _, exactAttention = range []bool{false, true} {
		stagetest.RunGroups(t, openDriver(t), llama.Driver().(engine.ExpertDriver), exactAttention)
	}
}
func TestStagesOfTrainedModel(t *testing.T) { stagetest.RunTrained(t, openDriver(t)) }
func TestStagesOnGPU(t *testing.T)          { stagetest.RunOnGPU(t, openDriver(t)) }
func TestCorrections(t *testing.T)          { stagetest.RunCorrections(t, openDriver(t)) }
func BenchmarkStages(b *testing.B)          { stagetest.Overhead(b, openDriver(b)) }
