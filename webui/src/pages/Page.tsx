import type { ComponentChildren, JSX } from 'preact';
import { useLayoutEffect, useRef } from 'preact/hooks';
import { may } from '../lib/access';
import { locate } from '../lib/menu';
import { href, route } from '../lib/router';
import { Icon } from '../ui/Icon';

interface Props {
  title: string;
  nested?: boolean; // below a tab: it has a way back instead of the tabs
  actions?: ComponentChildren;
  children: ComponentChildren;
}

/** Page is the frame of every page but the chat: it names the document and takes the focus, so that screen readers say where they are. */
export function Page({ title, nested = false, actions, children }: Props): JSX.Element {
  const heading = useRef<HTMLHeadingElement>(null);
  useLayoutEffect(() => {
    document.title = `${title} · tandem`;
    heading.current?.focus();
  }, [title]);
  const { entry, current } = locate(route.value);
  const tabs = entry.tabs.filter(({ scope }) => may(scope));
  return (
    <div class="page">
      <div class="page-head">
        {nested && (
          <a class="button icon-only" href={href(current.path)} aria-label={`Back to ${entry.label}`}>
            <Icon name="left" />
          </a>
        )}
        <h1 ref={heading} tabIndex={-1} class="wrap">
          {nested ? title : entry.label}
        </h1>
        {!nested && tabs.length > 1 && (
          <nav class="tabs" aria-label={`Parts of ${entry.label}`}>
            {tabs.map(({ path, label }) => (
              <a key={path} href={href(path)} aria-current={path === current.path ? 'page' : undefined}>
                {label}
              </a>
            ))}
          </nav>
        )}
        {actions && <div class="row page-actions">{actions}</div>}
      </div>
      {children}
    </div>
  );
}
