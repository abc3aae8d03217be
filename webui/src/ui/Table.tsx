import type { ComponentChildren, JSX } from 'preact';

/** Table has a heading in the first cell of each row. On a phone its rows become blocks, which keep their roles only if those are explicit. */
export function Table({ caption, columns, rows }: { caption?: string; columns: string[]; rows: ComponentChildren[][] }): JSX.Element {
  return (
    <table role="table" class="stacked">
      {caption && <caption>{caption}</caption>}
      <thead role="rowgroup">
        <tr role="row">
          {columns.map((title) => (
            <th key={title} role="columnheader" scope="col">{title}</th>
          ))}
        </tr>
      </thead>
      <tbody role="rowgroup">
        {rows.map(([heading, ...cells], row) => (
          <tr key={row} role="row">
            <th role="rowheader" scope="row">{heading}</th>
            {cells.map((cell, i) => (
              <td key={i} role="cell" data-label={columns[i + 1]} class={cell === '–' ? 'blank' : undefined}>{cell}</td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}

/** Meter is a figure with a bar for its share, from 0 to 1. */
export function Meter({ share, text, kind = 'writing' }: { share: number; text: string; kind?: 'reading' | 'writing' | 'kv' }): JSX.Element {
  return (
    <span class={`meter is-${kind}`}>
      <span class="track">
        <span style={{ width: `${100 * Math.min(1, share || 0)}%` }} />
      </span>
      {text}
    </span>
  );
}
