import type { JSX } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import uPlot from 'uplot';
import 'uplot/dist/uPlot.min.css';
import type { Sample } from './history';
import { useWidth } from './useWidth';

export interface Metric {
  field: keyof Sample;
  title: string;
  colour: string; // legible in both themes, since a canvas does not follow CSS
  format: (value: number) => string;
  tick: (value: number) => string;
  max?: number;
}

export function clock(seconds: number): string {
  return new Date(seconds * 1000).toTimeString().slice(0, 5);
}

export function valueOf({ field, format }: Metric, sample: Sample): string {
  const value = sample[field];
  return value === null ? '–' : format(value);
}

/** Chart plots one metric. Its caption shows the value under the pointer, or else the hour's mean. */
export function Chart({ metric, samples, hour }: { metric: Metric; samples: Sample[]; hour: Sample }): JSX.Element {
  const frame = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const width = useWidth(frame);
  const [cursor, setCursor] = useState(-1);
  useEffect(() => {
    if (width === 0) return;
    plot.current = new uPlot(optionsFor(metric, width, setCursor), [[], []], frame.current!);
    return () => plot.current?.destroy();
  }, [metric, width]);
  useEffect(() => plot.current?.setData([samples.map(({ time }) => time), samples.map((sample) => sample[metric.field])]), [metric, samples, width]);
  const pointed = samples[cursor];
  return (
    <figure class="card chart">
      <figcaption>
        <p class="hint">{metric.title}</p>
        <strong>{valueOf(metric, pointed ?? hour)}</strong> <span class="hint">{pointed ? `at ${clock(pointed.time)}` : 'mean'}</span>
      </figcaption>
      <div ref={frame} role="img" aria-label={`${metric.title} over the last hour`} />
    </figure>
  );
}

// A sample between two gaps has no line, so it gets a dot.
const isolated = ({ data }: uPlot): number[] => [...data[1]!].flatMap((value, i, all) => (value !== null && (all[i - 1] ?? all[i + 1] ?? null) === null ? [i] : []));

function optionsFor({ colour, tick, max }: Metric, width: number, onCursor: (index: number) => void): uPlot.Options {
  const axis: uPlot.Axis = { stroke: ({ root }) => getComputedStyle(root).color, font: '11px system-ui, sans-serif', ticks: { show: false }, grid: { stroke: '#8883', width: 1 }, gap: 3 };
  return {
    width,
    height: 110,
    padding: [8, 14, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: 'history' } },
    scales: { y: { range: (_, __, top) => [0, max ?? (top * 1.1 || 1)] } },
    axes: [
      { ...axis, size: 20, space: 42, incrs: [600, 1200, 1800, 3600], values: (_, times) => times.map(clock) },
      { ...axis, size: 40, space: 24, values: (_, values) => values.map(tick) },
    ],
    series: [{}, { stroke: colour, fill: `${colour}22`, width: 1.5, points: { show: false, filter: isolated, size: 5, fill: colour } }],
    hooks: { setCursor: [({ cursor }) => onCursor(cursor.idx ?? -1)] },
  };
}
