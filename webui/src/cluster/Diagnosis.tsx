import type { JSX } from 'preact';
import type { Finding } from '../lib/diagnosis';
import { Sentence } from '../ui/Sentence';

/** Further findings are collapsed: among twelve nodes, one bad cable fails 22 links. */
const findingsShown = 2;

const marks: Record<Finding['grade'], string> = { warn: 'Note', bad: 'Problem' };

function item({ grade, text }: Finding): JSX.Element {
  return (
    <li key={text} class={`note ${grade}`}>
      <span class="offscreen">{marks[grade]}: </span>
      <Sentence text={text} />
    </li>
  );
}

/** Diagnosis lists findings, which are sorted worst first. */
export function Diagnosis({ findings }: { findings: Finding[] }): JSX.Element {
  const rest = findings.slice(findingsShown);
  return (
    <section aria-label="Diagnosis" class={findings.length > 0 ? 'diagnosis' : 'offscreen'}>
      <ul aria-live="polite">{findings.slice(0, findingsShown).map(item)}</ul>
      {rest.length > 0 && (
        <details>
          <summary>{rest.length} more</summary>
          <ul>{rest.map(item)}</ul>
        </details>
      )}
    </section>
  );
}
