package demo

import "strings"

// Question is one that the built-in model was trained on.
const Question = "Why is it called tandem?"

// Document is a prompt of about 11 tokens for each sentence. Different titles share no cached block.
func Document(title string, sentences int) string {
	return title + ": " + strings.Repeat("A node joins the cluster and serves a model. ", sentences) + Question
}

// Messages is a conversation that begins with the user's turn.
func Messages(turns ...string) (messages []object) {
	for i, text := range turns {
		messages = append(messages, object{"role": []string{"user", "assistant"}[i%2], "content": text})
	}
	return messages
}

// Request asks for a streamed response of exactly so many tokens.
func Request(tokens int, turns ...string) object {
	return object{
		"model":          Model,
		"messages":       Messages(turns...),
		"max_tokens":     tokens,
		"ignore_eos":     true,
		"temperature":    0,
		"stream":         true,
		"stream_options": object{"include_usage": true},
	}
}

// LongRequest has a response that a node cannot deliver while the client does not read. With
// logprobs a token takes over 1 KiB, and the peer link and the sockets buffer about 450 KiB.
func LongRequest() object {
	request := Request(800, Question)
	request["logprobs"] = true
	request["top_logprobs"] = 20
	return request
}
