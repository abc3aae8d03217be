// Package enginepath replays the requests of the comparison with Dynamo on real nodes whose fake
// engines take as long as Dynamo's mock workers. It is a test, because only tests have virtual time:
//
//	go test ./tools/bench/enginepath -run Replay -plan PLAN.json -answers ANSWERS.json
package enginepath
