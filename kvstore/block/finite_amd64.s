#include "textflag.h"

// func finite16AVX2(p *byte, n int) bool
//
// All numbers are finite if the largest exponent field is not all ones.
TEXT ·finite16AVX2(SB), NOSPLIT, $0-17
	MOVQ         p+0(FP), SI
	MOVQ         n+8(FP), CX
	MOVL         $0x7c00, AX
	VMOVD        AX, X0
	VPBROADCASTW X0, Y0
	VPXOR        Y1, Y1, Y1

loop:
	VPAND   (SI), Y0, Y2
	VPAND   32(SI), Y0, Y3
	VPAND   64(SI), Y0, Y4
	VPAND   96(SI), Y0, Y5
	VPMAXUW Y2, Y3, Y3
	VPMAXUW Y4, Y5, Y5
	VPMAXUW Y3, Y5, Y5
	VPMAXUW Y5, Y1, Y1
	ADDQ    $128, SI
	SUBQ    $128, CX
	JNZ     loop

	VPCMPEQW Y0, Y1, Y1
	VPTEST   Y1, Y1
	SETEQ    ret+16(FP)
	VZEROUPPER
	RET
