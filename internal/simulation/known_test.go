package simulation

import "slices"

// fault is a kind of violation.
type fault struct {
	invariant Invariant
	cause     Cause
}

type knownFault struct {
	fault
	schedule string // in testdata, which shows it
}

// knownFaults are the violations that the product still has.
var knownFaults []knownFault

func isKnown(f fault) bool {
	return slices.ContainsFunc(knownFaults, func(k knownFault) bool { return k.fault == f })
}
