package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
)

// templateBytesMax stops the reading of a wrong file, such as a model. The node has the real limit.
const templateBytesMax = 1 << 20

// templateCommand is `models template`.
func (a *app) templateCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "template MODEL FILE NAME", Short: "Derive a model that has another chat template", Args: exactArgs(3, 3, "MODEL, FILE and the new NAME"),
		Long: "FILE is a Jinja template, or a Go template of Ollama's. NAME shares the weights of MODEL, and takes no further space.",
		RunE: func(cmd *cobra.Command, args []string) error {
			model, file, name := args[0], args[1], args[2]
			source, err := readTemplate(file)
			if err != nil {
				return err
			}
			c, _, err := a.config()
			if err != nil {
				return err
			}
			request := map[string]any{"model": name, "from": model, "template": source, "stream": false}
			if err := newClient(c).post(cmd.Context(), "/api/create", request, new(any)); err != nil {
				return err
			}
			if asJSON {
				return printJSON(a.env.Out, map[string]string{"name": name, "from": model})
			}
			_, err = fmt.Fprintf(a.env.Out, "%s is %s with the template from %s\n", name, model, file)
			return err
		}}
	return jsonFlag(cmd, &asJSON)
}

func readTemplate(file string) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(textReader(f), templateBytesMax+1))
	if err != nil {
		return "", err
	}
	source := string(data)
	if len(data) > templateBytesMax || !strings.Contains(source, "{{") || json.Valid(data) {
		return "", fmt.Errorf("%s is not a chat template; give a file that holds only the template, such as chat_template.jinja", file)
	}
	return source, nil
}
