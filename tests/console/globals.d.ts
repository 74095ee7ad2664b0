// The globals that the committed libraries define in the console's pages.
import "uplot";

declare global {
  const htmx: typeof import("htmx.org").default;
}
