// Package console prepares a terminal for ANSI output, and reads single keys from it.
package console
