// Package demo is `tandem demo`: it starts real nodes on loopback, and shows in a few scenes what a
// cluster does.
//
// No scene may depend on the machine's speed or load. So each one arranges what it shows, says so,
// and then checks the request's story. Start reading at script.go. The smoke test uses the same
// processes, and the scenes of scenes.go, which need only two nodes.
package demo
