import type { JSX } from 'preact';

/** Curve is a small line of what came before; the number beside it is its last value. */
export function Curve({ values }: { values: number[] }): JSX.Element | null {
  if (values.length < 3) return null;
  const max = Math.max(...values, 1e-9);
  return (
    <svg class="curve" viewBox={`0 -0.1 ${values.length - 1} 1.2`} preserveAspectRatio="none" aria-hidden="true">
      <polyline points={values.map((value, i) => `${i},${1 - value / max}`).join(' ')} />
    </svg>
  );
}
