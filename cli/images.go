package cli

import (
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"os"

	"tandem/node/media"
)

// attach reads an image file for the next question.
func (c *conversation) attach(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, media.MaxBytes+1))
	if err != nil {
		return err
	}
	if len(data) > media.MaxBytes {
		return fmt.Errorf("%s has more than %d bytes; compress it", path, media.MaxBytes)
	}
	if _, err := media.Parse(data); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	url := "data:" + http.DetectContentType(data) + ";base64," + base64.StdEncoding.EncodeToString(data)
	c.images = append(c.images, map[string]any{"type": "image_url", "image_url": map[string]string{"url": url}})
	return nil
}

// question returns a user message with the attached images, and detaches them.
func (c *conversation) question(text string) chatMessage {
	if c.images == nil {
		return chatMessage{Role: "user", Content: text}
	}
	parts := append(c.images, map[string]string{"type": "text", "text": text})
	c.images = nil
	return chatMessage{Role: "user", Content: parts}
}
