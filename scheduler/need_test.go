package scheduler_test

//need:norace sequential code, which the race detector would only slow down
