package selfbench

var Figures, Blend, Near = figures, blend, near
