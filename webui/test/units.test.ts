// The Go tests of internal/units and cli check the CLI against the same cases.

import { expect, it } from 'vitest';
import cases from '../../internal/units/testdata/cases.json';
import { summary } from '../src/chat/AnswerStats';
import { bytes, linkRate, milliseconds, rate, seconds } from '../src/lib/format';
import { readStory } from '../src/lib/story';

const formats = { bytes, latency: (s: number): string => milliseconds(s * 1000), seconds, rate, linkRate };

it.each(Object.keys(formats) as (keyof typeof formats)[])('formats %s as the CLI does', (name) => {
  expect(cases[name].map(([value]) => [value, formats[name](Number(value))])).toEqual(cases[name]);
});

it.each(cases.responses)('summarises a response as $want', ({ want, ...stats }) => {
  expect(summary({ ...stats, totalMs: stats.firstMs + stats.decodeMs })).toBe(want.replace('TTFT', 'first token')); // the page spells it out
});

it.each([
  [{ ttft_seconds: 0.12, decode_seconds: 2 }, 'first token 120 ms · 25.0 tokens/s'],
  [{ ttft_seconds: '1', decode_seconds: -2 }, 'first token 130 ms · 50.0 tokens/s'],
])('takes the times of a response from its story, unless they are damaged: %o', (times, want) => {
  const story = readStory({ summary: 's', seconds: 3, ...times });
  expect(summary({ firstMs: 130, decodeMs: 1000, totalMs: 1130, completionTokens: 51, story })).toBe(want);
});
