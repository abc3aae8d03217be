package loading

import "math"

// Probability is what the first output of a classification head means. llama.cpp has
// put those of qwen3, a yes and a no, through softmax, and the only layer of
// jina-bert-v2 through tanh; what others yield are log-odds.
func Probability(arch string, x float32) float32 {
	odds := float64(x)
	switch arch {
	case "qwen3":
		return x
	case "jina-bert-v2":
		odds = math.Atanh(odds)
	}
	return float32(1 / (1 + math.Exp(-odds)))
}
