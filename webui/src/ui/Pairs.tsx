import type { JSX } from 'preact';

/** Pairs lists named facts, and leaves out those without a value. */
export function Pairs({ pairs }: { pairs: [name: string, value: string | false | 0 | null | undefined][] }): JSX.Element {
  return (
    <dl class="pairs">
      {pairs
        .filter(([, value]) => value)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd class="wrap">{value}</dd>
          </div>
        ))}
    </dl>
  );
}
