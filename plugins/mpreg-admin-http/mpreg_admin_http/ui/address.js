// The URL of a service's page: `#services/NAME`, percent-encoded, and perhaps `?errors`.

const FRAGMENT = "#services/";
const ERRORS = "?errors";

export const urlOf = (service) => FRAGMENT + encodeURIComponent(service);
export const errorsOf = (service) => urlOf(service) + ERRORS;
export const wantsErrors = () => location.hash.endsWith(ERRORS);

/** The service that the page's URL names, or "". */
export function linkedService() {
  const name = location.hash.startsWith(FRAGMENT) ? location.hash.slice(FRAGMENT.length, wantsErrors() ? -ERRORS.length : undefined) : "";
  try {
    return decodeURIComponent(name);
  } catch {
    return name; // typed with a bare %
  }
}
