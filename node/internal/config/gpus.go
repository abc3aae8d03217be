package config

import (
	"errors"
	"slices"
	"strings"
)

func modelGPUsOption() option {
	check := func(v string) error {
		model, gpus, _ := strings.Cut(v, "=")
		if model == "" || slices.Contains(strings.Split(gpus, "+"), "") {
			return errors.New("is not a model's name and its GPUs")
		}
		return nil
	}
	return list("model-gpus", "MODEL=GPU[+GPU]", "the only GPUs of this machine that a model may use: names from tandem doctor, numbers, UUIDs, or CPU",
		"MODEL=GPU or MODEL=GPU+GPU, such as qwen3:8b=CUDA0+CUDA1", check, func(c *Config) *[]string { return &c.ModelGPUs })
}

// GPUsOf lists the GPUs of the last --model-gpus for a model; nil if there is none.
func (c *Config) GPUsOf(model string) (gpus []string) {
	for _, v := range c.ModelGPUs {
		if name, list, _ := strings.Cut(v, "="); SameModelName(name, model) {
			gpus = strings.Split(list, "+")
		}
	}
	return gpus
}

// SameModelName ignores case and the tag latest.
func SameModelName(a, b string) bool {
	short := func(name string) string { return strings.TrimSuffix(strings.ToLower(name), ":latest") }
	return short(a) == short(b)
}
