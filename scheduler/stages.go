package scheduler

// StagesMax is the most nodes that one model is split across.
const StagesMax = 12
