import type { JSX } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { getJSON, toFailure } from '../lib/api';
import { at } from '../lib/nodes';

const linesShown = 100;

/** MachineLog reads the end of a node's log each time it is unfolded. */
export function MachineLog({ id, name }: { id: string; name: string }): JSX.Element {
  const [text, setText] = useState('');
  const frame = useRef<HTMLPreElement>(null);
  useLayoutEffect(() => frame.current?.scrollTo(0, frame.current.scrollHeight), [text]);
  const read = async (): Promise<void> => {
    setText('Loading…');
    try {
      const { lines } = await getJSON<{ lines: string[] }>(at(id, `/admin/logs?lines=${linesShown}`));
      setText(lines.map(shortLine).join('\n') || 'The log is empty.');
    } catch (err) {
      const { status, message } = toFailure(err);
      setText(status === 404 ? `${name} runs an older version, which keeps no log.` : message);
    }
  };
  return (
    <details class="card" onToggle={(event) => event.currentTarget.open && void read()}>
      <summary>
        Log<span class="offscreen"> of {name}</span>
      </summary>
      <pre ref={frame} class="log" tabIndex={0} role="group" aria-label={`Log of ${name}`}>
        {text}
      </pre>
      <p class="hint">
        More: <code>tandem logs {name}</code>
      </p>
    </details>
  );
}

/** shortLine keeps the time of day, and a level other than INFO. */
function shortLine(line: string): string {
  return line.replace(/^time=[\d-]+T([\d:]+)\S* level=(?:INFO |(\w+ ))msg=/, '$1 $2');
}
