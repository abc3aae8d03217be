package cli

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tandem/node/api"
	"tandem/node/models"
)

const importRoute = "/api/create?import"

// uploadModel imports a file or directory into a node that cannot read it.
func uploadModel(ctx context.Context, c *client, path string, show func(api.PullProgress)) error {
	list, err := models.ListImport(path, func(p models.Progress) { show(api.PullProgress{Status: p.Status}) })
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	if err := checkImport(ctx, c, list); err != nil {
		return err
	}
	defer reportPurged(ctx, c, list.Name, show)()
	recipe, err := list.Recipe(func(file string) (string, error) {
		show(api.PullProgress{Status: "uploading " + filepath.Base(file)})
		return uploadBlob(ctx, c, file)
	})
	if err != nil {
		return err
	}
	body := map[string]any{"model": list.Name, "origin": recipe.Origin, "files": recipe.Files, "adapters": recipe.Adapters, "stream": false}
	return c.post(ctx, importRoute, body, &struct{}{})
}

// reportPurged returns a function that names what has left the trash since, to make room for the
// import of a model. Uploads have no progress stream that could say so.
func reportPurged(ctx context.Context, c *client, model string, show func(api.PullProgress)) func() {
	var before, after api.Trash
	_ = c.get(ctx, "/admin/models/trash", &before) // an older node has no trash
	return func() {
		if len(before.Models) == 0 || c.get(ctx, "/admin/models/trash", &after) != nil || len(after.Warnings) != len(before.Warnings) {
			return
		}
		for _, m := range before.Models {
			stays := slices.ContainsFunc(after.Models, func(a api.Trashed) bool { return a.ID == m.ID && a.Node == m.Node })
			if !stays && m.Name != model && time.Now().Before(m.Expires) {
				show(api.PullProgress{Status: "deleted " + m.Name + " from the trash to make room"})
			}
		}
	}
}

// checkImport asks whether the name is free for this file, before anything is uploaded.
func checkImport(ctx context.Context, c *client, list models.ImportList) error {
	body := map[string]any{"model": list.Name, "origin": list.Origin, "dry_run": true, "stream": false}
	err := c.post(ctx, importRoute, body, &struct{}{})
	if refusal, ok := errors.AsType[statusError](err); ok && refusal.status == http.StatusBadRequest {
		return checkImportForOlderNode(ctx, c, list) // it knows no dry run, and misses the files
	}
	return err
}

// checkImportForOlderNode refuses what release 0.4.0 would get wrong. That replaces any model of the
// same name, and accepts no file in a subdirectory.
func checkImportForOlderNode(ctx context.Context, c *client, list models.ImportList) error {
	const remedy = "run `sudo tandem service install` to restart the service with this release"
	for name := range list.Files {
		if strings.Contains(name, "/") {
			return fmt.Errorf("the service runs an earlier release, which cannot import %s; %s", name, remedy)
		}
	}
	var listed struct{ Data []struct{ ID string } }
	if err := c.get(ctx, "/v1/models", &listed); err != nil {
		return err
	}
	for _, m := range listed.Data {
		if strings.EqualFold(strings.TrimSuffix(m.ID, ":latest"), list.Name) {
			return fmt.Errorf("model %s exists, and the service runs an earlier release, which would replace it even with another model; %s, or delete the model first", m.ID, remedy)
		}
	}
	return nil
}

func uploadBlob(ctx context.Context, c *client, file string) (digest string, err error) {
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer f.Close()
	sum := sha256.New()
	size, err := io.Copy(sum, f)
	if err != nil {
		return "", err
	}
	digest = fmt.Sprintf("sha256:%x", sum.Sum(nil))
	resp, err := c.do(ctx, http.MethodHead, "/api/blobs/"+digest, nil)
	if err != nil {
		resp, err = c.send(ctx, http.MethodPost, "/api/blobs/"+digest, "application/octet-stream", io.NewSectionReader(f, 0, size))
	}
	if err != nil {
		return "", err
	}
	return digest, resp.Body.Close()
}
