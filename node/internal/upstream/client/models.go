package client

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"tandem/internal/clip"
	"tandem/node/chat"
	"tandem/node/internal/contract"
	"tandem/node/internal/prompt"
)

// Kind is the software of a server.
type Kind string

// The kinds.
const (
	Llama    Kind = "llama-server"
	VLLM     Kind = "vLLM"
	SGLang   Kind = "SGLang"
	Ollama   Kind = "Ollama"
	LMStudio Kind = "LM Studio"
	Generic  Kind = "OpenAI-compatible"
)

// CanContinue reports whether servers of a kind reliably continue an assistant message. With
// Ollama that depends on the model's template.
func (k Kind) CanContinue() bool { return k == Llama || k == VLLM || k == SGLang }

// Capabilities of a model, as the APIs list them.
const (
	CapCompletion = "completion"
	capEmbedding  = "embedding"
	capTools      = contract.ToolsCapability
	capThinking   = contract.ThinkingCapability
)

const (
	modelsMax   = 256
	slotsMax    = 1024
	templateMax = 256 << 10
	// ollamaContext is the smallest of Ollama's defaults. It tells the real one only after a load.
	ollamaContext = 4096
)

// Model is a model of a server. Slots and ContextLength are 0 if the server does not tell.
type Model struct {
	contract.UpstreamModel
	Kind     Kind
	Template string

	id        string // what the server calls it, which may be a path
	describes string // the version that Client.details has it for

	parsed *chat.Template // Template, if it may read a switch or a level of reasoning
}

func (m *Model) set(capability string, has bool) {
	m.Capabilities = slices.DeleteFunc(slices.Clone(m.Capabilities), func(c string) bool { return c == capability })
	m.Lacks = slices.DeleteFunc(slices.Clone(m.Lacks), func(c string) bool { return c == capability })
	if has {
		m.Capabilities = append(m.Capabilities, capability)
	} else {
		m.Lacks = append(m.Lacks, capability)
	}
}

func (m *Model) cannot(capability string) bool { return slices.Contains(m.Lacks, capability) }

// listed is an entry of /v1/models.
type listed struct {
	ID          string `json:"id"`
	OwnedBy     string `json:"owned_by"`
	MaxModelLen int    `json:"max_model_len"`
	Meta        struct {
		Parameters   int64  `json:"n_params"`
		Size         int64  `json:"size"`
		Quantization string `json:"ftype"`
	} `json:"meta"`
	Status any `json:"status"` // llama-server as a router: {"value": "loaded"}
}

// Models lists the server's models, which is also its health check. It loads none.
func (c *Client) Models(ctx context.Context) (Kind, []Model, error) {
	models, err := c.list(ctx)
	if err != nil {
		c.kind, c.details = "", nil // something else may come up there
		c.poolLimit = 0
		c.refused.times.Clear()
		return "", nil, err
	}
	var named []Model
	c.details = map[string]Model{}
	for _, m := range models {
		m.Kind, m.Name, m.Template = c.kind, publicName(m.id), clip.Field(m.Template, templateMax)
		m.Family = cmp.Or(clip.Field(m.Family, 64), strings.ToLower(strings.ReplaceAll(string(c.kind), " ", "-")))
		m.Quantization, m.Slots = clip.Field(m.Quantization, 32), min(max(m.Slots, 0), slotsMax)
		if m.Name != "" && !slices.ContainsFunc(named, func(other Model) bool { return strings.EqualFold(other.Name, m.Name) }) {
			c.details[m.describes] = m // without what was learned, which expires
			if c.refused.has(&m, contract.VisionCapability) {
				m.set(contract.VisionCapability, false)
			}
			named = append(named, m)
		}
	}
	return c.kind, named, nil
}

func (c *Client) list(ctx context.Context) ([]Model, error) {
	if c.kind == Ollama {
		return c.ollamaModels(ctx)
	}
	var list struct {
		Object string   `json:"object"`
		Data   []listed `json:"data"`
	}
	if err := c.call(ctx, "/v1/models", nil, listingMax, &list); err != nil {
		return nil, err
	}
	if list.Data == nil && list.Object != "list" {
		return nil, c.failure("did not respond to /v1/models with a list of models")
	}
	entries := list.Data[:min(len(list.Data), modelsMax)]
	if c.kind = c.detect(ctx, entries); c.kind == Ollama {
		return c.ollamaModels(ctx)
	}
	models := make([]Model, len(entries))
	for i, e := range entries {
		models[i].id = e.ID
		models[i].Model = contract.Model{ContextLength: e.MaxModelLen, Loaded: true, Capabilities: []string{CapCompletion, capTools},
			Size: e.Meta.Size, Parameters: e.Meta.Parameters, Quantization: e.Meta.Quantization}
	}
	var err error
	switch c.kind {
	case Llama:
		for i := 0; i < len(models) && err == nil; i++ {
			err = c.describeLlama(ctx, &models[i], entries[i])
		}
	case SGLang:
		err = c.describeSGLang(ctx, models)
	case LMStudio:
		_, err = c.describeLMStudio(ctx, models)
	}
	return models, optional(ctx, err)
}

// optional drops the error of a route that a proxy or an older version may lack.
func optional(ctx context.Context, err error) error {
	if ctx.Err() != nil || HasCode(err, CodeUnreachable) {
		return err
	}
	return nil
}

func (c *Client) detect(ctx context.Context, entries []listed) Kind {
	owners := map[string]Kind{"llamacpp": Llama, "vllm": VLLM, "sglang": SGLang}
	switch {
	case len(entries) > 0 && owners[entries[0].OwnedBy] != "":
		return owners[entries[0].OwnedBy]
	case c.kind == LMStudio, c.kind == Generic:
		return c.kind
	}
	if r, err := c.send(ctx, "/", nil, refusalMax); err == nil {
		banner, _ := io.ReadAll(r)
		r.Close()
		if string(banner) == "Ollama is running" && r.header.Get("X-Tandem-Request-Id") == "" { // tandem says so too
			return Ollama
		}
	}
	if found, _ := c.describeLMStudio(ctx, nil); found {
		return LMStudio
	}
	return Generic
}

func (c *Client) describeLlama(ctx context.Context, m *Model, e listed) error {
	path := "/props"
	status, router := e.Status.(map[string]any)
	if router {
		if m.Loaded = status["value"] == "loaded"; !m.Loaded {
			return nil
		}
		path += "?autoload=false&model=" + url.QueryEscape(m.id)
	}
	var props struct {
		Settings struct {
			Context int `json:"n_ctx"`
		} `json:"default_generation_settings"`
		Slots      int                   `json:"total_slots"`
		Template   string                `json:"chat_template"`
		Modalities struct{ Vision bool } `json:"modalities"`
		Caps       struct {
			Tools *bool `json:"supports_tools"`
		} `json:"chat_template_caps"`
	}
	if err := c.call(ctx, path, nil, listingMax, &props); err != nil {
		return err
	}
	m.describes = fmt.Sprint(m.id, m.Size, len(props.Template))
	if known, ok := c.details[m.describes]; ok {
		m.Capabilities, m.Lacks, m.parsed = known.Capabilities, known.Lacks, known.parsed
	} else {
		if len(props.Template) <= templateMax && (strings.Contains(props.Template, effortArg) || strings.Contains(props.Template, "thinking_")) {
			if parsed, err := chat.Parse(props.Template, chat.Options{}); err == nil {
				m.parsed = parsed
			}
		}
		if len(props.Template) <= templateMax && prompt.Thinks(props.Template, "") {
			m.set(capThinking, true)
		} else if !strings.Contains(props.Template, "think") && !strings.Contains(props.Template, "reasoning") {
			m.set(capThinking, false)
		}
		// Without --embeddings it refuses the route, and with it only the empty input.
		err := c.call(ctx, "/v1/embeddings", map[string]any{"model": m.id, "input": []string{}}, refusalMax, new(any))
		if !HasCode(err, CodeUnsupported) && isStatus(err, http.StatusBadRequest) {
			m.Capabilities = []string{capEmbedding} // it may generate too, but is no chat model to offer
		}
	}
	m.ContextLength, m.Slots, m.Template = props.Settings.Context, props.Slots, props.Template
	m.set(contract.VisionCapability, props.Modalities.Vision)
	if props.Caps.Tools != nil && !*props.Caps.Tools {
		m.set(capTools, false)
	}
	return nil
}

func isStatus(err error, status int) bool {
	e, ok := err.(*contract.Error)
	return ok && e.Status == status
}

func (c *Client) describeSGLang(ctx context.Context, models []Model) error {
	var info struct {
		Generates *bool  `json:"is_generation"`
		Vision    *bool  `json:"has_image_understanding"`
		Family    string `json:"model_type"`
		Reasoning string `json:"reasoning_parser"`
	}
	err := c.call(ctx, "/model_info", nil, listingMax, &info)
	limit := c.sgLangLimit(ctx)
	for i := range models { // the base model and its adapters
		m := &models[i]
		if limit > 0 {
			m.ContextLength = min(cmp.Or(m.ContextLength, limit), limit)
		}
		if m.Family = info.Family; info.Generates != nil && !*info.Generates {
			m.embeddingOnly()
		}
		if info.Vision != nil {
			m.set(contract.VisionCapability, *info.Vision)
		}
		if info.Reasoning != "" {
			m.set(capThinking, true)
		}
	}
	return err
}

// sgLangLimit is the longest prompt that fits the server's KV pool, which on a home GPU is often smaller
// than the model's context; 0: unknown. A slow or missing answer must not fail the health
// check, and leaves the last one in force.
func (c *Client) sgLangLimit(ctx context.Context) int {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var info struct {
		Limit int `json:"max_req_input_len"`
	}
	if c.call(ctx, "/server_info", nil, listingMax, &info) == nil {
		c.poolLimit = info.Limit
	}
	return c.poolLimit
}

func (m *Model) embeddingOnly() {
	m.Capabilities, m.Lacks = []string{capEmbedding}, []string{CapCompletion}
}

// describeLMStudio reads the list of LM Studio 0.4's own API, and reports whether there is one.
func (c *Client) describeLMStudio(ctx context.Context, models []Model) (found bool, err error) {
	var list struct {
		Models []struct {
			Key, Type, Architecture string
			Quantization            struct{ Name string }
			Size                    int64 `json:"size_bytes"`
			Instances               []struct {
				ID     string
				Config struct {
					Context  int `json:"context_length"`
					Parallel int
				}
			} `json:"loaded_instances"`
			Capabilities struct {
				Vision    bool
				Reasoning *struct{}
			}
		}
	}
	err = c.call(ctx, "/api/v1/models", nil, listingMax, &list)
	for _, e := range list.Models[:min(len(list.Models), modelsMax)] {
		found = found || e.Key != ""
		for i := range models {
			m, loaded := &models[i], false
			for _, instance := range e.Instances {
				if instance.ID == m.id {
					m.ContextLength, m.Slots, loaded = instance.Config.Context, instance.Config.Parallel, true
				}
			}
			if !loaded && m.id != e.Key {
				continue
			}
			m.Loaded, m.Family, m.Size, m.Quantization = loaded, e.Architecture, e.Size, e.Quantization.Name
			if e.Type == capEmbedding {
				m.embeddingOnly()
			}
			m.set(contract.VisionCapability, e.Capabilities.Vision)
			if e.Capabilities.Reasoning != nil {
				m.set(capThinking, true)
			}
		}
	}
	return found, err
}

// ollamaEntry is an entry of /api/tags or /api/ps.
type ollamaEntry struct {
	Name, Digest string
	Size         int64
	Modified     time.Time `json:"modified_at"`
	Context      int       `json:"context_length"`
	Details      struct {
		Family       string
		Quantization string `json:"quantization_level"`
	}
}

var numCtx = regexp.MustCompile(`(?m)^num_ctx\s+(\d+)`)

func (c *Client) ollamaModels(ctx context.Context) ([]Model, error) {
	var tags, loaded struct{ Models []ollamaEntry }
	if err := c.call(ctx, "/api/tags", nil, listingMax, &tags); err != nil {
		return nil, err
	}
	if err := optional(ctx, c.call(ctx, "/api/ps", nil, listingMax, &loaded)); err != nil {
		return nil, err
	}
	var models []Model
	for _, e := range tags.Models[:min(len(tags.Models), modelsMax)] {
		m, known := c.details[e.Name+e.Digest]
		if !known {
			m = Model{id: e.Name}
			m.Model = contract.Model{Size: e.Size, Modified: e.Modified, Family: e.Details.Family, Quantization: e.Details.Quantization,
				Capabilities: []string{CapCompletion}}
			// Each call reads a GGUF header. What does not fit into this check is left for the next.
			if deadline, ok := ctx.Deadline(); (!ok || time.Until(deadline) > connectTimeout) && c.describeOllama(ctx, &m) == nil {
				m.describes = e.Name + e.Digest
			}
		}
		i := slices.IndexFunc(loaded.Models, func(l ollamaEntry) bool { return l.Name == e.Name })
		if m.Loaded = i >= 0; m.Loaded {
			m.ContextLength, m.Memory = cmp.Or(loaded.Models[i].Context, m.ContextLength), loaded.Models[i].Size
		}
		models = append(models, m)
	}
	return models, nil
}

func (c *Client) describeOllama(ctx context.Context, m *Model) error {
	var shown struct {
		Template, Parameters string
		Capabilities         []string
		Info                 map[string]any `json:"model_info"`
	}
	if err := c.call(ctx, "/api/show", map[string]any{"model": m.id}, listingMax, &shown); err != nil {
		return err
	}
	parameters, _ := shown.Info["general.parameter_count"].(float64)
	trained, _ := shown.Info[m.Family+".context_length"].(float64)
	m.Template, m.Parameters, m.ContextLength = shown.Template, int64(parameters), min(int(trained), ollamaContext)
	if found := numCtx.FindStringSubmatch(shown.Parameters); found != nil {
		m.ContextLength, _ = strconv.Atoi(found[1])
	}
	for _, capability := range []string{CapCompletion, capEmbedding, capTools, capThinking, contract.VisionCapability} {
		if len(shown.Capabilities) > 0 {
			m.set(capability, slices.Contains(shown.Capabilities, capability))
		}
	}
	return nil
}

var (
	notInName = regexp.MustCompile(`[^A-Za-z0-9._+-]+|\.{2,}`)
	ggufName  = regexp.MustCompile(`(?i)(-\d{5}-of-\d{5})?\.gguf$`)
)

// publicName turns a server's id of a model into a name that the APIs accept after the upstream's.
// Of a path, only the last element is shown.
func publicName(id string) string {
	parts := strings.FieldsFunc(strings.TrimSuffix(id, ":latest"), func(r rune) bool { return r == '/' || r == '\\' })
	keep := 3
	if strings.HasPrefix(id, "/") || strings.HasPrefix(id, ".") || strings.Contains(id, `\`) || ggufName.MatchString(id) {
		keep = 1
	}
	parts = parts[max(0, len(parts)-keep):]
	clean := func(s string) string {
		return strings.TrimRight(strings.TrimLeft(notInName.ReplaceAllString(s, "-"), "._+-"), ".")
	}
	for i, part := range parts {
		name, tag, _ := strings.Cut(ggufName.ReplaceAllString(part, ""), ":")
		if parts[i] = clean(part); i == len(parts)-1 {
			parts[i] = strings.Trim(clean(name)+":"+clean(tag), ":")
		}
	}
	if name := strings.Join(parts, "/"); len(name) <= 150 && !slices.Contains(parts, "") {
		return name
	}
	return ""
}
