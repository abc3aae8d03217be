import type { JSX } from 'preact';
import { milliseconds } from '../lib/format';
import type { Step, Story } from '../lib/story';

const colours: Record<string, string> = { reading: 'reading', writing: 'writing', cache: 'kv', receiving: 'kv', sending: 'kv', loading: 'hop', waking: 'hop' };

const colourOf = ({ kind, failed }: Step): string => `is-${failed ? 'failed' : (colours[kind] ?? 'idle')}`;
const inWords = ({ machine, text, seconds }: Step): string => `${machine}: ${text}, ${milliseconds(1000 * seconds)}`;

/** Timeline draws a request with a lane for each machine, and an arrow where one sent to another. */
export function Timeline({ story: { machines, steps, seconds } }: { story: Story }): JSX.Element | null {
  if (steps.length === 0 || seconds <= 0) return null;
  const percent = (time: number): string => `${(100 * time) / seconds}%`;
  const arrow = ({ from = '', machine }: Step): JSX.Element | false => {
    const lanes = machines.indexOf(machine) - machines.indexOf(from);
    return machines.includes(from) && lanes !== 0 && <i class={lanes > 0 ? 'down' : 'up'} style={{ '--lanes': String(Math.abs(lanes)) }} />;
  };
  return (
    <div class="timeline" role="img" aria-label={steps.map(inWords).join('; ')}>
      {machines.map((machine) => (
        <div key={machine} class="lane">
          <span class="clip">{machine}</span>
          <div>
            {steps.map(
              (step, i) =>
                step.machine === machine && (
                  <div key={i} class={`step ${colourOf(step)}`} style={{ left: percent(step.start), width: percent(step.seconds) }} title={inWords(step)}>
                    <span class="clip">{step.text}</span>
                    {arrow(step)}
                  </div>
                ),
            )}
          </div>
        </div>
      ))}
    </div>
  );
}

/** Steps is the timeline as a list, with the story's notes. */
export function Steps({ story: { steps, notes } }: { story: Story }): JSX.Element {
  return (
    <>
      <ol class="steps">
        {steps.map((step, i) => (
          <li key={i}>
            <span class={`swatch ${colourOf(step)}`} /> {inWords(step)}
          </li>
        ))}
      </ol>
      {notes.length > 0 && <p class="wrap">{notes.join(' ')}</p>}
    </>
  );
}
