import { signal } from '@preact/signals';
import type { JSX } from 'preact';
import { useEffect, useRef } from 'preact/hooks';
import type { Sample } from './history';
import { runsOf, ticksOf, valueTicks } from './plot';
import { useWidth } from './useWidth';

export interface Metric {
  field: keyof Sample;
  title: string;
  colour: string; // legible in both themes
  format: (value: number) => string;
  tick: (value: number) => string;
  max?: number;
  summary?: string; // what the hour's value is, if not the mean
}

export function clock(seconds: number): string {
  return new Date(seconds * 1000).toTimeString().slice(0, 5);
}

export function valueOf({ field, format }: Metric, sample: Sample): string {
  const value = sample[field];
  return value === null ? '–' : format(value);
}

/** The index of the sample under the pointer, or -1. All charts share it. */
const cursor = signal(-1);
const clearCursor = (): void => void (cursor.value = -1);

// The plot area in pixels. The labels of the axes are outside it.
const [left, rightMargin, top, bottom] = [40, 14, 8, 90];
const clockWidth = 42;

/** Chart plots one metric. Its caption shows the value under the pointer, or else that of the hour. */
export function Chart({ metric, samples, hour }: { metric: Metric; samples: Sample[]; hour: Sample }): JSX.Element {
  const frame = useRef<HTMLDivElement>(null);
  const width = useWidth(frame) - left - rightMargin;
  useEffect(() => clearCursor, []);
  const pointed = samples[cursor.value];
  const point = ({ clientX }: PointerEvent): void => void (cursor.value = Math.round(((clientX - frame.current!.getBoundingClientRect().left - left) / width) * (samples.length - 1)));
  return (
    <figure class="card chart">
      <figcaption>
        <p class="hint">{metric.title}</p>
        <strong>{valueOf(metric, pointed ?? hour)}</strong> <span class="hint">{pointed ? `at ${clock(pointed.time)}` : (metric.summary ?? 'mean')}</span>
      </figcaption>
      <div ref={frame} role="img" aria-label={`${metric.title} over the last hour`} onPointerMove={point} onPointerLeave={clearCursor}>
        {width > 0 && <Plot metric={metric} samples={samples} width={width} pointed={pointed} />}
      </div>
    </figure>
  );
}

function Plot({ metric: { field, colour, tick, max }, samples, width, pointed }: { metric: Metric; samples: Sample[]; width: number; pointed: Sample | undefined }): JSX.Element {
  const values = samples.map((sample) => sample[field]);
  const [start, end] = [samples[0]!.time, samples.at(-1)!.time];
  const highest = max ?? (Math.max(...values.map(Number)) * 1.1 || 1);
  const x = (time: number): number => left + ((time - start) / (end - start)) * width;
  const y = (value: number): number => bottom - (value / highest) * (bottom - top);
  const times = ticksOf(start, end, ((end - start) * clockWidth) / width, [300, 600, 1200, 1800, 3600]);
  const levels = valueTicks(highest);
  const vertical = (time: number): string => `M${x(time)},${top}V${bottom}`;
  const dot = (sample: Sample): JSX.Element | false => sample[field] !== null && <circle cx={x(sample.time)} cy={y(sample[field])} r="2.5" fill={colour} />;
  return (
    <svg aria-hidden="true">
      <path class="grid" d={[...times.map(vertical), ...levels.map((level) => `M${left},${y(level)}h${width}`)].join('')} />
      {times.map((time) => (
        <text key={time} x={x(time)} y={bottom + 14} text-anchor="middle">{clock(time)}</text>
      ))}
      {levels.map((level) => (
        <text key={level} x={left - 4} y={y(level) + 4} text-anchor="end">{tick(level)}</text>
      ))}
      {runsOf(values).map((run) => {
        const [first, last] = [samples[run[0]!]!, samples[run.at(-1)!]!];
        // A sample between two gaps has no line, so it gets a dot.
        if (first === last) return dot(first);
        const line = `M${run.map((i) => `${x(samples[i]!.time)},${y(values[i]!)}`).join('L')}`;
        return (
          <g key={first.time}>
            <path d={`${line}V${bottom}H${x(first.time)}`} fill={`${colour}22`} />
            <path d={line} fill="none" stroke={colour} stroke-width="1.5" />
          </g>
        );
      })}
      {pointed && <path class="cursor" d={vertical(pointed.time)} />}
      {pointed && dot(pointed)}
    </svg>
  );
}
