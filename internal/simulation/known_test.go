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
var knownFaults = []knownFault{
	{fault{QuorumReturns, Reinstalled}, "reinstalled-voter"},
	{fault{CreatedKey, Reinstalled}, "reinstalled-voter"},
	{fault{MembersRight, ReinstalledSleeper}, "reinstalled-sleeper"},
	{fault{NoVainWake, ReinstalledSleeper}, "reinstalled-sleeper"},
	{fault{NoVainWake, HopelessModel}, "hopeless-model"},
	{fault{SleepersSleep, PinOnSleeper}, "pin-moves-to-sleeper"},
	{fault{DeletedStays, NodeNotServing}, "delete-while-paused"},
	{fault{DeletedStays, NodeAway}, "delete-while-away"},
	{fault{NoOlderFile, LateCopy}, "late-copy"},
	{fault{NoOlderFile, NewestAway}, "newest-file-away"},
	{fault{TrueReason, EntryDiskFull}, "entry-disk-full"},
	{fault{LoadsStop, SmallGPU}, "small-gpu"},
	{fault{LoadsStop, NeedsSleeper}, "swapping-beside-sleeper"},
	{fault{QuorumReturns, RotatedInAbsence}, "rotation-forgets-sleeper"},
	{fault{MembersRight, RotatedInAbsence}, "rotation-forgets-sleeper"},
}

func isKnown(f fault) bool {
	return slices.ContainsFunc(knownFaults, func(k knownFault) bool { return k.fault == f })
}
