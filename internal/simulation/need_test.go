package simulation

//need:norace packages node and pipeline run the same code with the detector
