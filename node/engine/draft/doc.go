// Package draft is the policy of speculative decoding: which tokens to guess, and how many
// of them are worth verifying.
//
// A Lookup guesses from the text of one sequence and knows how often it is right. Costs
// knows how much longer a step takes with draft tokens. Neither reads a clock or calls a
// model; the engine verifies the guesses, so a bad one costs only time.
package draft
